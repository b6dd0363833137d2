// `once` and `lead` against the real daemon. The conformance suite has their other scenarios.

import assert from "node:assert/strict";
import { once as event } from "node:events";
import { type TestContext, test } from "node:test";
import { Grant } from "../dist/grant.js";
import { type Lock, lead, once, run } from "../dist/node/index.js";
import { daemon, daemonOver, eventually, queued } from "./support.js";

test("jobs that share a name have their own records, and a stamp of another job is warned of", async (t) => {
  const { server } = await daemon(t);
  const results = [];
  for (const name of ["db-shop", "db-crm", "db-shop"]) {
    results.push(await once([name, "tape"], { server, forKey: "v1" }, (_signal, _lock, period) => period));
  }
  assert.deepEqual(results, [{ ran: true, result: "v1" }, { ran: true, result: "v1" }, { ran: false }]);

  await run(["a", "disk"], { server }, (_, lock) => lock.stamp(0));
  let isWarned = false;
  const warned = event(process, "warning").finally(() => {
    isWarned = true;
  });
  // This job has only gained a name.
  await run(["a", "disk", "web"], { server }, (_, lock) => lock.stamp());
  await run("b", { server }, (_, lock) => lock.stamp(3_600_000));
  assert.equal(isWarned, false);
  await run(["b", "disk"], { server }, (_, lock) => lock.stamp());
  assert.match((await warned)[0].message, /another job/);
});

test("a run whose signal aborts is no success, even if it returns", async (t) => {
  const { server } = await daemon(t);
  const job = { server, forKey: "v1", success: true };
  const controller = new AbortController();
  const aborted = once("a", { ...job, signal: controller.signal }, () => controller.abort(new Error("shutdown")));
  await assert.rejects(aborted, /shutdown/);
  assert.equal((await once("a", job, () => {})).ran, true);
});

test("a success is recorded even if the work has not awaited its own records", async (t) => {
  const { server } = await daemon(t);
  const job = { server, forKey: "v1", success: true };
  const stamps: Promise<unknown>[] = [];
  await once("a", job, (_, lock) => stamps.push(lock.stamp(), lock.stamp(), lock.stamp()));
  await Promise.all(stamps);
  assert.equal((await once("a", job, () => {})).ran, false);
});

/** Stops the daemon during work that cannot look at its lock. Resolves to whether the job stays due. */
async function staysDueAfterAStop(t: TestContext, then: (other: Lock, controller: AbortController) => unknown) {
  const { a, child, directory, server } = await daemon(t);
  const job = { forKey: "v1", success: true };
  const other = await a.lock("b");
  const controller = new AbortController();
  const exited = event(child, "exit");
  const losses = t.mock.method(Grant.prototype, "lose").mock;
  const stopped = once("a", { server, ...job, signal: controller.signal }, async () => {
    child.kill("SIGTERM");
    // The program learns nothing by this.
    await eventually(() => losses.calls.some((call) => (call.this as Grant).locks[0]?.name === "a"));
    await then(other, controller);
  });
  await assert.rejects(stopped);
  await a.close();
  await exited;
  const next = await daemonOver(t, directory);
  return (await once("a", { server: next.server, ...job }, () => {})).ran;
}

test("work that sees a stop on another lock leaves the job due", async (t) => {
  assert.equal(await staysDueAfterAStop(t, (other) => other.waitLost()), true);
});

test("work that is aborted during a stop leaves the job due", async (t) => {
  assert.equal(await staysDueAfterAStop(t, (_, controller) => controller.abort()), true);
});

test("a leader does not take a wrong setting for an outage", async () => {
  const leading = lead("a", { server: "junk://db1", signal: AbortSignal.timeout(30_000) }, () => {});
  await assert.rejects(leading, /junk/);
});

test("a leader that waits ends with its signal", async (t) => {
  const { a, server } = await daemon(t);
  await using _held = await a.lock("a");
  const controller = new AbortController();
  const leading = lead("a", { server, signal: controller.signal }, () => assert.fail("it leads"));
  await queued(a, "a", 1);
  controller.abort(new Error("shutdown"));
  await assert.rejects(leading, /shutdown/);
  await queued(a, "a", 0);
});

test("wrong options are refused before connecting", async () => {
  const server = "unix:/nonexistent";
  const work = () => {};
  for (const job of [{}, { per: "day", forKey: "v1" }, { per: "daily" }, { forKey: "v1", zone: "UTC" }]) {
    await assert.rejects(once("a", { server, ...(job as object) }, work), TypeError);
  }
  await assert.rejects(once("a", { server, forKey: "" }, work), { code: "bad_request", message: /must not be empty/ });
  await assert.rejects(lead("a", { server, ...({ waitMs: 0 } as object) }, work), TypeError);
});
