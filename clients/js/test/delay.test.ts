// The lock delay with the real daemon: a stop, a crash, and a proxy in between.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { BusyError } from "../dist/errors.js";
import { LockTimeoutError, LostError, lock, RevokedError, run } from "../dist/node/index.js";
import { isHolderGone, refused } from "../dist/wire.js";
import { relay } from "./relay.js";
import { daemon, daemonOver, eventually, scratch, script, TLS } from "./support.js";

/** With these, a lock that is delayed stays closed for longer than a test waits. */
const SLOW = "--dead-after=600s";
const stopWithinMs = 240_000;
const waitMs = 60_000;

test("the daemon stops: the work is told, and cleans up under the lock", async (t) => {
  const { child, directory, server } = await daemon(t, SLOW);
  const { a: rival } = await daemonOver(t, directory);
  const exited = once(child, "exit");
  let taken: unknown;
  const work = async (signal: AbortSignal) => {
    child.kill("SIGTERM");
    await once(signal, "abort");
    taken = await rival.tryLock("x");
  };
  await assert.rejects(run("x", { server, stopWithinMs }, work), RevokedError);
  assert.deepEqual([taken, await exited], [null, [0, null]]);
});

for (const transport of ["server", "unix", "other"] as const) {
  test(`the daemon is killed: the lock waits for its holder (${transport === "other" ? "TLS" : transport})`, async (t) => {
    const key = join(scratch(), "key");
    writeFileSync(key, readFileSync(join(TLS, "server.pem"))); // a private copy
    const own = await daemon(t, SLOW, "--tls", "127.0.0.1:0", "--tls-cert", key, "--tls-key", key);
    const { a: rival } = await daemonOver(t, own.directory);
    const held = await lock("x", { server: own[transport], ca: join(TLS, "ca.pem"), stopWithinMs });
    own.child.kill("SIGKILL");
    await held.waitLost();
    await assert.rejects(rival.lock("x", { waitMs: 300 }), LockTimeoutError);
    await assert.rejects(held.release(), LostError);
    await rival.lock("x", { waitMs });
  });
}

test("a program ends behind a proxy: its lock is free at once", async (t) => {
  const { a, server } = await daemon(t, SLOW);
  const behind = (await relay(t, server)).server;
  for (const end of ["", "process.exit()"]) {
    const text = `await lock("x", { stopWithinMs: ${stopWithinMs} }); process.on("exit", () => {}); await 0; ${end}`;
    assert.equal(await script(t, behind, text).status, 0);
    await (await a.lock("x", { waitMs })).release();
  }
});

test("a program adds an exit listener again behind a proxy: its lock is free at once", async (t) => {
  const { a, server } = await daemon(t, SLOW);
  const text = `await lock("x", { stopWithinMs: ${stopWithinMs} });
    const listener = () => {};
    process.on("exit", listener);
    await 0;
    process.off("exit", listener).on("exit", listener);`;
  assert.equal(await script(t, (await relay(t, server)).server, text).status, 0);
  await (await a.lock("x", { waitMs })).release();
});

test("a program has wrapped emit behind a proxy: its lock is delayed only for signal-exit", async (t) => {
  const { a, server } = await daemon(t, SLOW);
  const behind = (await relay(t, server)).server;
  const end = async (name: string, mark: string) => {
    const text = `await lock("${name}", { stopWithinMs: ${stopWithinMs} });
      const emit = process.emit;
      process.emit = (...all) => emit.apply(process, all);
      ${mark}`;
    assert.equal(await script(t, behind, text).status, 0);
  };
  await end("other", "");
  await (await a.lock("other", { waitMs })).release();
  await end("version-3", "process.__signal_exit_emitter__ = {};");
  await eventually(async () => (await a.peek("version-3")).delay);
  await end("version-4", 'globalThis[Symbol.for("signal-exit emitter")] = {};');
  await eventually(async () => (await a.peek("version-4")).delay);
});

test("a program with two copies of the package ends behind a proxy: both locks are free at once", async (t) => {
  const { a, server } = await daemon(t, SLOW);
  const text = `const copy = await import("./dist/node/index.js");
    if (copy.lock === lock) throw new Error("it is the same copy");
    await lock("x", { stopWithinMs: ${stopWithinMs} });
    await copy.lock("y", { stopWithinMs: ${stopWithinMs} });`;
  assert.equal(await script(t, (await relay(t, server)).server, text).status, 0);
  await (await a.lock(["x", "y"], { waitMs })).release();
});

test("a program ends although another exit listener wants to be last", async (t) => {
  const { server } = await daemon(t);
  const text = `await lock("x");
    const last = () => {};
    process.on("newListener", (event, listener) => {
      if (event === "exit" && listener !== last) queueMicrotask(() => process.off("exit", last).on("exit", last));
    });
    process.on("exit", last);`;
  assert.equal(await script(t, server, text).status, 0);
});

test("a program is killed behind a proxy: the delay is shown", async (t) => {
  const { a, server } = await daemon(t, SLOW);
  const text = `await lock("x", { stopWithinMs: ${stopWithinMs} }); process.kill(process.pid, "SIGKILL");`;
  await script(t, (await relay(t, server)).server, text).status;
  await eventually(async () => (await a.peek("x")).delay);
  const [listed] = await a.list();
  assert.equal(listed?.delay?.cause, "connection");
  assert(listed.delay.leftMs > waitMs);
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  assert.equal(await a.tryLock("x"), null);
  assert.match(String(mock.calls[0]?.arguments[0]), /perhaps nobody does the work/);
});

test("only an older daemon names a delay in words", () => {
  const isGone = (members: object) => {
    const error = refused("db1", { error: "busy", message: "other words", ...members });
    return error instanceof BusyError && isHolderGone(error);
  };
  const message = "held by s-1; lock delay, up to 5 ms more: its holder's daemon died";
  assert(isGone({ message }));
  assert(!isGone({ message, paused: false }));
  assert(isGone({ paused: false, delay_cause: "crash" }));
  assert(!isGone({ paused: false, delay_cause: "revoked" }));
});
