// Waits that have to end and waits that must not: silent daemons, cycles, and watches.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { AlreadyHeldError, type Client, connect, DeadlockError, lock } from "../dist/node/index.js";
import { relay } from "./relay.js";
import { daemon, eventually, freeze, queued, script, under } from "./support.js";

/** With these, the client's own deadline ends no wait while a test runs. */
const SLOW = "--dead-after=600s";
const PATIENT = { silenceMaxMs: 400_000 };

test("a frozen daemon ends limited waits, but neither tries nor other locks", async (t) => {
  const { a, child, server } = await daemon(t, SLOW);
  const client = await connect(server, PATIENT);
  const held = await client.lock("held");
  await freeze(child);
  const tries = [client.lock("y", { waitMs: 0 }), ...[1, 2].map(() => lock("z", { server, waitMs: 0, shared: true }))];
  // They time out behind the tries.
  const shortcuts = [100, 100].map((waitMs) => lock("z", { server, waitMs, shared: true }));
  await Promise.all([
    assert.rejects(client.lock("x", { waitMs: 100 }), { code: "timeout" }),
    ...shortcuts.map((call) => assert.rejects(call, { code: "connect", message: /within 1\d{3} ms/ })),
  ]);
  child.kill("SIGCONT");
  for (const each of await Promise.all(tries)) await each.release();
  await held.verify();
  await a.lock(["x", "y", "z"]);
});

test("a short wait leaves time for the server behind a frozen one", async (t) => {
  const [first, second] = [await daemon(t), await daemon(t)];
  await freeze(first.child);
  await lock("x", { server: [first.server, second.server], waitMs: 4000 });
  assert((await second.a.peek("x")).locked);
});

test("a blocked event loop does not pass for a silent daemon", async (t) => {
  const { server } = await daemon(t);
  const text = `const calls = [(await connect()).lock("x", { waitMs: 1000 }), lock("y", { waitMs: 1000 })];
    await new Promise(setImmediate);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3500);
    console.log((await Promise.all(calls)).length);`;
  assert.equal(await script(t, server, text).line(), "2");
});

/** Each client has a task that holds a lock, and one that waits for the other's. One is refused. */
async function crossed(a: Client, b: Client) {
  const [x, y] = [await a.lock("x"), await b.lock("y")];
  const forY = a.lock("y");
  await queued(a, "y", 1);
  const forX = b.lock("x");
  await b.ping();
  await new Promise(setImmediate);
  return { x, y, forX, forY };
}

test("tasks that hold one lock each are no deadlock, and their client still has each name once", async (t) => {
  const { a, b } = await daemon(t);
  const { x, y, forX, forY } = await crossed(a, b);
  await assert.rejects(b.lock("x"), AlreadyHeldError);
  await assert.rejects(a.lock("y"), AlreadyHeldError);
  await Promise.all([x.release(), y.release()]);
  await Promise.all([(await forX).release(), (await forY).release()]);
  await Promise.all([b.lock("x"), a.lock("y")]);
});

test("closing a client ends the waits and locks of its tasks", async (t) => {
  for (const isGranted of [false, true]) {
    const { a, b, server } = await daemon(t);
    const { x, y, forX, forY } = await crossed(a, b);
    const ends = Promise.all([forX, forY].map((call) => call.then((held) => held.waitLost()).catch((error) => error)));
    if (isGranted) await Promise.all([x.release(), y.release(), forX, forY]);
    await Promise.all([a.close(), b.close()]);
    // The client that closes first frees the lock for which the other one still waits.
    const codes = isGranted ? ["lost"] : ["disconnected", "lost"];
    for (const { code } of await ends) assert(codes.includes(code), code);
    await lock(["x", "y"], { server });
  }
});

test("a cycle that lasts is reported, unless a limit or a signal ends the wait before", async (t) => {
  const { a, b } = await daemon(t);
  const { y, forX, forY } = await crossed(a, b);
  await assert.rejects(forX, DeadlockError);
  await assert.rejects(b.lock("x", { waitMs: 100 }), { code: "timeout" });
  await assert.rejects(b.lock("x", { signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
  await Promise.all([y.release(), forY]);
});

test("long work of other tasks is no deadlock", async (t) => {
  const { a, b } = await daemon(t);
  const lasts = sleep(12_000);
  const holders = [a.run("x", () => lasts), b.run("y", () => lasts)];
  await eventually(async () => (await a.list()).length === 2);
  await Promise.all([...holders, a.run("y", () => {}), b.run("x", () => {})]);
});

test("closing a client ends the waits and locks of its further connections", async (t) => {
  const { a, b } = await daemon(t);
  await Promise.all([a.lock("first"), b.lock("y")]);
  const x = await a.lock("x", { replace: "waiting" });
  const forY = assert.rejects(a.lock("y", { replace: "waiting" }), { code: "disconnected" });
  await queued(b, "y", 1);
  await Promise.all([a.close(), forY, x.waitLost(), b.lock("x")]);
});

test("work under one lock that waits for another in a cycle is refused", async (t) => {
  const { a, b } = await daemon(t);
  const held = (name: string) => eventually(async () => (await a.peek(name)).locked);
  const nested = (client: Client, outer: string, inner: string) =>
    client.run(outer, () => held(inner).then(() => client.run(inner, () => "done")));
  const ends = await Promise.all([nested(a, "x", "y"), nested(b, "y", "x")].map((call) => call.catch((why) => why)));
  assert(ends.includes("done") && ends.some((why) => why instanceof DeadlockError), String(ends));
});

test("a call with replace closes no cycle, and is revoked alone", async (t) => {
  const { a, b, server } = await daemon(t);
  const [x, y] = [await a.lock("x"), await b.lock("y")];
  const forY = a.lock("y");
  await queued(a, "y", 1);
  const forX = b.lock("x", { replace: "waiting" });
  await queued(a, "x", 1);
  await x.release();
  const older = await forX;
  const newer = lock("x", { server, replace: "all" });
  await older.waitLost();
  await Promise.all([older.release(), newer, y.verify()]);
  await Promise.all([y.release(), forY]);
});

test("an endless wait for the lock of a run around the program is refused, unless it fits", async (t) => {
  const { server } = await daemon(t);
  const text = `const client = await connect();
    const calls = [lock("x"), lock("x"), client.lock(["free", "x"]), lock("x", { waitMs: 0 })];
    calls.push(lock("gpu", { slots: 2 }).then(() => lock("gpu", { slots: 2, take: 2 })), lock("s", { shared: true }));
    console.log(String(await Promise.all(calls.map((call) => call.then(() => "held", ({ code }) => code)))));`;
  const program = under(t, server, [["x"], ["--slots=2", "gpu"], ["--shared", "s"]], text);
  assert.deepEqual([await program.line(), await program.status], ["deadlock,deadlock,deadlock,busy,deadlock,held", 0]);
});

test("a watch outlives the connection of its client, until the client is closed", async (t) => {
  const { a, server: direct } = await daemon(t);
  const { server, accepted } = await relay(t, direct);
  const client = await connect(server);
  const watch = client.watch();
  await watch.next();
  accepted[0]?.end();
  await eventually(() => client.ended);
  await a.lock("x");
  assert.equal((await watch.next()).value?.locks[0]?.lock, "x");
  await client.close();
  await assert.rejects(watch.next(), /this client was closed/);
});
