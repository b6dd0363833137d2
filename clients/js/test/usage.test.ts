// Mistakes with which a call might end normally without having done what was meant.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { Client } from "../dist/client.js";
import { open } from "../dist/connect.js";
import { isHeld } from "../dist/lock.js";
import { namesIn } from "../dist/node/host-names.js";
import { connect, lock, RevokedError, run } from "../dist/node/index.js";
import { routeOf } from "../dist/node/route.js";
import { daemon, eventually, PACKAGE } from "./support.js";

/** The warnings of a call, and its error. */
async function outcome(t: TestContext, call: () => Promise<unknown>): Promise<string> {
  const said: string[] = [];
  const { mock } = t.mock.method(process, "emitWarning", (text: string) => said.push(`Warning: ${text}`));
  await call().catch((error) => said.push(String(error)));
  mock.restore();
  return said.join("\n");
}

test("each usage error is refused or warned of, and correct use is quiet", async (t) => {
  const { a, b, server, unix } = await daemon(t);
  const admin = await connect(unix);
  await admin.configure({ do: "pause", name: "frozen", reason: "freeze" });
  const work = async () => {};
  const mistakes: [() => Promise<unknown>, RegExp][] = [
    [() => a.run(["x", { name: "y" }], { shared: true }, (_, held) => held.stamp(0)), /^$/],
    [() => a.run("x", () => b.tryLock("x")), /^$/],
    [() => a.lock(""), /BadNameError/],
    [() => a.lock(undefined as never), /BadNameError/],
    [() => a.lock("x,y"), /BadNameError/],
    [() => a.lock([]), /TypeError/],
    [() => lock("x", { server: "" }), /no server/],
    [() => a.lock("x", { wait: 5 } as never), /no option wait/],
    [() => a.lock("x", { waitMs: NaN }), /TypeError/],
    [() => a.lock("x", { shared: "false" } as never), /true or false/],
    [() => a.lock("x", { where: { board: "rpi4" } }), /pool: true/],
    [() => a.lock("x", work as never), /TypeError.*use run/],
    [() => Reflect.apply(a.tryLock, a, ["x", {}, work]), /TypeError.*use run/],
    [() => Reflect.apply(lock, undefined, ["x", { server }, work]), /TypeError.*use run/],
    [() => a.run("x", work() as never), /must be the work/],
    [() => a.run("x", () => [1, 2].map(work)), /^Warning.*Promise.all/],
    [() => a.run("x", () => (function* () {})()), /^Warning.*generator/],
    [() => a.run("x", () => spawn("true")), /^Warning.*child process/],
    [() => a.run([{ name: "x" }], { pool: true }, work), /^Warning.*pool applies only/],
    [() => connect({ server, stopWithinMs: 30 }), /^Warning.*give 30000/],
    [() => a.run("x", (_, held) => held.stamp(Date.now())), /^Warning.*how long ago/],
    [() => a.history({ untilMs: Date.now() / 1000 }), /^Warning.*not seconds/],
    [() => a.tryLock("frozen").then(() => a.tryLock("frozen")), /^Warning.*nobody does.*freeze.*$/],
    [() => admin.configure({ do: "set", name: "x", hosts: "db1" as never }), /an array/],
    [() => admin.configure({ do: "remove", name: "x", members: [] }), /at least one/],
    [() => admin.configure({ do: "pause", name: "x", reason: "r", untilUnixMs: 2_000_000_000 }), /in the past/],
    [() => admin.configure({ do: "resume", name: "x", reason: "r" } as never), /no option reason/],
  ];
  for (const [call, expected] of mistakes) {
    const said = await outcome(t, call);
    assert.match(said, expected, `${call}: ${said}`);
  }
});

test("the daemon stops: no release is a success, not even of a lock that tasks share", async (t) => {
  const { a, child, server } = await daemon(t);
  const shared = () => lock("s", { server, shared: true });
  const all = await Promise.all([a.lock(["x", "y"]), lock("z", { server }), shared(), shared(), shared()]);
  child.kill("SIGTERM");
  for (const held of all) {
    await held.waitLost();
    await assert.rejects(held[Symbol.asyncDispose](), RevokedError);
  }
});

test("the daemon stops: work that cannot have seen that is a success", async (t) => {
  const { a, child, server } = await daemon(t);
  const [witness, several, single] = await Promise.all([a.lock("w"), a.lock(["x", "y"]), lock("z", { server })]);
  const result = await a.run("r", async () => {
    child.kill("SIGTERM");
    await eventually(() => [witness, single].every((each) => !isHeld(each))); // The program learns nothing by this.
    return "complete";
  });
  assert.equal(result, "complete");
  await Promise.all([several.release(), single.release()]);
  await witness.waitLost();
  await assert.rejects(witness.release(), RevokedError);
});

test("the daemon stops: work that gets its signal through a wrapper is no success", async (t) => {
  const inner = (signal: AbortSignal) => once(AbortSignal.any([signal]), "abort");
  const wrappers: ((signal: AbortSignal) => unknown)[] = [
    (...all) => inner(...all),
    (signal = AbortSignal.abort()) => inner(signal),
    inner.bind(undefined),
  ];
  for (const wrapper of wrappers) {
    const { a, b, child } = await daemon(t);
    const rejected = assert.rejects(a.run("x", wrapper), RevokedError);
    await eventually(async () => (await b.peek("x")).locked);
    await a.peek("x"); // The grant has come before this reply.
    child.kill("SIGTERM");
    await rejected;
  }
});

test("the daemon stops: work that has seen that on another lock is no success", async (t) => {
  const { child, server, unix } = await daemon(t);
  const apart = await lock("apart", { server: unix });
  const outer = run("outer", { server }, async (signal) => {
    const inner = run("inner", { server }, async () => {
      child.kill("SIGTERM");
      await eventually(() => signal.aborted && !isHeld(apart));
    });
    await assert.rejects(inner, RevokedError);
  });
  await assert.rejects(outer, (error) => error instanceof RevokedError && error.cause === undefined);
  await assert.rejects(apart.release(), RevokedError);
});

test("a holder is replaced: its release warns, unless check() has thrown the loss", async (t) => {
  const { server } = await daemon(t);
  for (const name of ["checked", "unchecked"]) {
    const held = await lock(name, { server, replace: "all" });
    const newer = lock(name, { server, replace: "all" });
    await held.waitLost();
    if (name === "checked") assert.throws(() => held.check(), RevokedError);
    assert.match(await outcome(t, () => held.release()), name === "checked" ? /^$/ : /^Warning.*cut short.*$/);
    await newer;
  }
});

test("the end of a window leaves the pause of an incident", async (t) => {
  const admin = await connect((await daemon(t)).unix);
  for (const reason of ["incident", "window"]) await admin.configure({ do: "pause", name: "x", reason });
  await admin.configure({ do: "lift", name: "x", reason: "window" });
  const reasons = (await admin.settings("x"))[0]?.pauses.map(({ reason }) => reason);
  assert.deepEqual(reasons, ["incident"]);
});

test("a host finds the same names as in all other clients, and is judged by them", async (t) => {
  const cases = JSON.parse(readFileSync(join(PACKAGE, "../conformance/host-names.json"), "utf8"));
  for (const { host, file, names } of cases) assert.deepEqual(namesIn(host, file), names);
  const route = { ...routeOf({ server: (await daemon(t)).unix }), hostNames: () => ["db1", "db1.test"] };
  const db1 = new Client(await open(route, undefined));
  await db1.configure({ do: "set", name: "x", hosts: ["*.test"] }, { do: "set", name: "y", hosts: ["db1.prod"] });
  await db1.lock("x");
  await assert.rejects(db1.lock("y"), /db1.test is not one of the hosts/);
});
