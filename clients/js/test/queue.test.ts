// Calls of the package's `lock` and `run` that compete for a name.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { type LockOptions, lock, run } from "../dist/node/index.js";
import { relay } from "./relay.js";
import { daemon, eventually, PACKAGE, queued, scratch, start } from "./support.js";

const times = <T>(length: number, each: (index: number) => T) => Array.from({ length }, (_, index) => each(index));

/** The code of each call's error, or "held". */
const outcomes = (calls: Promise<unknown>[]) =>
  Promise.all(
    calls.map((call) =>
      call.then(
        () => "held",
        (error) => error.code ?? error,
      ),
    ),
  );

test("thousands of tasks take turns in order, with few descriptors", async (t) => {
  const { server } = await daemon(t);
  const text = `import { run } from "distrilock";
    let next = 0;
    await Promise.all(Array.from({ length: 2000 }, (_, index) => run("x", () => { if (index === next) next++; })));
    console.log(next);`;
  const args = ["-c", 'ulimit -n 64 && exec "$@"', "sh", process.execPath, "--input-type=module", "-e", text];
  const program = start(t, "sh", args, { cwd: PACKAGE, env: { ...process.env, DISTRILOCK_SERVER: server } });
  assert.deepEqual([await program.line(), await program.status], ["2000", 0]);
});

test("tasks use connections again, and another program gets its turn between them", async (t) => {
  const { a, b, server: direct } = await daemon(t);
  const { server, accepted } = await relay(t, direct);
  const held = await a.lock("x");
  const order: unknown[] = [];
  const runs = times(200, (index) => run("x", { server }, () => order.push(index)));
  await queued(a, "x", 1);
  runs.push(b.run("x", () => order.push("other")));
  await queued(a, "x", 2);
  await Promise.all([held.release(), ...runs]);
  assert.deepEqual(order, [0, "other", ...times(199, (index) => index + 1)]);
  assert(accepted.length < 50, `${accepted.length} connections`);
  await eventually(() => accepted.every(({ closed }) => closed));
});

test("higher priorities go first, even past a call that waits at the daemon", async (t) => {
  const { a, server } = await daemon(t);
  const held = await a.lock("x");
  const order: number[] = [];
  const call = (index: number, priority: number) => run("x", { server, priority }, () => order.push(index));
  const runs = [call(0, 0)];
  await queued(a, "x", 1);
  runs.push(...[5, 0, 5, -1, 5].map((priority, index) => call(index + 1, priority)));
  await queued(a, "x", 2);
  await Promise.all([held.release(), ...runs]);
  assert.deepEqual(order, [1, 3, 5, 0, 2, 4]);
});

test("limits and signals count behind another call, and a try is busy there", async (t) => {
  const { a, server } = await daemon(t);
  const held = await a.lock("x");
  const [head, behind] = [new AbortController(), new AbortController()];
  const first = lock("x", { server, signal: head.signal });
  await queued(a, "x", 1);
  const options: LockOptions[] = [{ waitMs: 0 }, { waitMs: 30 }, { signal: behind.signal }];
  const refused = outcomes(options.map((each) => lock("x", { server, ...each })));
  const last = lock("x", { server, waitMs: 2 ** 32 });
  behind.abort("enough");
  assert.deepEqual(await refused, ["busy", "timeout", "enough"]);
  head.abort("enough");
  assert.deepEqual(await outcomes([first]), ["enough"]);
  await held.release();
  await (await last).verify();
});

test("of many tries, as many succeed as the lock allows", async (t) => {
  const { server } = await daemon(t);
  for (const [options, count] of [
    [{}, 1],
    [{ slots: 3 }, 3],
    [{ shared: true }, 100],
  ] as const) {
    const found = await outcomes(times(100, () => lock(`x${count}`, { server, waitMs: 0, ...options })));
    assert.deepEqual(
      found,
      times(100, (index) => (index < count ? "held" : "busy")),
    );
  }
});

test("a try does not pass an earlier call, nor does a later call pass a try", async (t) => {
  const { server } = await daemon(t);
  assert.deepEqual(await outcomes([lock("x", { server }), lock("x", { server, waitMs: 0 })]), ["held", "busy"]);
  const order: number[] = [];
  await Promise.all([0, Infinity].map((waitMs) => run("y", { server, waitMs }, () => order.push(waitMs))));
  assert.deepEqual(order, [0, Infinity]);
});

test("all slots are used, and the next call gets the one that is released", async (t) => {
  const { a, server } = await daemon(t);
  const calls = times(5, () => lock("gpu", { server, slots: 4 }));
  const held = await Promise.all(calls.slice(0, 4));
  await queued(a, "gpu", 1);
  await held[2]?.release();
  assert.equal((await calls[4])?.slot, 2);
});

test("a crowd of shared holders has few connections, and keeps the lock until the last release", async (t) => {
  const { a, server } = await daemon(t);
  const [last, ...others] = (await Promise.all(times(500, () => lock("x", { server, shared: true })))).reverse();
  const { holders, holdersTotal = holders.length } = await a.peek("x");
  assert(holdersTotal < 100, `${holdersTotal} sessions`);
  await Promise.all(others.slice(0, 3).map((each) => each.stamp()));
  const writer = a.lock("x");
  await queued(a, "x", 1);
  await assert.rejects(lock("x", { server, shared: true, waitMs: 0 }), { code: "busy" });
  await Promise.all(others.map((each) => each.release()));
  await last?.verify();
  assert.equal((await a.peek("x")).waiters, 1);
  await last?.release();
  await writer;
});

test("each holder of a crowd is told of a loss, unless it has released", async (t) => {
  for (const cause of ["deleted", "killed"]) {
    const { child, directory, server } = await daemon(t);
    const all = await Promise.all(times(40, () => lock("x", { server, shared: true })));
    const [released, held] = [all.slice(0, 20), all.slice(20)];
    await Promise.all(released.map((each) => each.release()));
    if (cause === "killed") child.kill("SIGKILL");
    else {
      rmSync(join(directory, "x.lck"));
      await assert.rejects(async () => held[0]?.verify(), { code: "lost" });
    }
    await Promise.all(held.map((each) => each.waitLost()));
    assert(released.every(({ signal }) => !signal.aborted));
    assert.deepEqual(new Set(await outcomes(held.map((each) => each.release()))), new Set(["lost"]));
  }
});

test("the newest call with replace is the one that stays, behind earlier calls without it", async (t) => {
  const { a, server } = await daemon(t);
  const held = await a.lock("x");
  const order: unknown[] = [];
  const plain = times(3, (index) => run("x", { server }, () => order.push(index)));
  const newer = times(50, (index) => run("x", { server, replace: "waiting" }, () => order.push(`new ${index}`)));
  assert.deepEqual(new Set(await outcomes(newer.slice(0, -1))), new Set(["replaced"]));
  await Promise.all([held.release(), ...plain, newer.at(-1)]);
  assert.deepEqual(order, [0, 1, 2, "new 49"]);
});

test("a call for several names does not hold up one that the daemon would grant", async (t) => {
  const { a, server } = await daemon(t);
  const held = await a.lock("a");
  const both = lock(["b", "a"], { server });
  await queued(a, "a", 1);
  await run("b", { server }, () => {});
  await Promise.all([held.release(), both]);
});

test("a call that tolerates less silence gives up alone", async (t) => {
  const { a, server: direct } = await daemon(t);
  const { server, accepted, sent } = await relay(t, direct);
  const held = await a.lock("x");
  const hasty = outcomes([lock("x", { server, silenceMaxMs: 500 })]);
  const patient = outcomes([run("x", { server }, () => {})]);
  // The acquire goes along with the hello, so only a heartbeat shows that the call has connected.
  await eventually(() => sent.join("").includes('"ping"'));
  accepted[0]?.cork();
  assert.deepEqual(await hasty, ["disconnected"]);
  await held.release();
  assert.deepEqual(await patient, ["held"]);
});

test("slow connecting leaves the daemon time for the lock file", async (t) => {
  const { server, sent } = await relay(t, (await daemon(t)).server);
  const call = outcomes([run("x", { server, waitMs: 100, connectTimeoutMs: 60_000 }, () => {})]);
  await new Promise(setImmediate);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 400);
  await call;
  assert.match(sent.join(""), /"wait_ms":100\b/);
});

test("the daemon dies or is missing: all calls fail, and none as busy", async (t) => {
  const { a, child, server } = await daemon(t);
  await a.lock("x");
  const waiting = outcomes(times(50, () => lock("x", { server })));
  await queued(a, "x", 1);
  child.kill("SIGKILL");
  assert.deepEqual(new Set(await waiting), new Set(["disconnected"]));
  const missing = `unix:${scratch()}/missing`;
  const calls = times(60, (index) => lock("x", { server: missing, waitMs: [Infinity, 0, 1][index % 3] }));
  assert.deepEqual(new Set(await outcomes(calls)), new Set(["connect"]));
});
