// A program as one was written for the npm package of c4ab0a0. DISTRILOCK_SERVER says where the
// daemon is.

import assert from "node:assert/strict";
import { lead, once } from "distrilock";

const migrate = () => once("migrate", { forKey: "v42", join: true }, (_signal, _lock, period) => period);
assert.deepEqual(await migrate(), { ran: true, result: "v42" });
assert.deepEqual(await migrate(), { ran: false });

const report = () => once("report", { everyMs: 72_000_000, success: true }, async (signal) => signal.throwIfAborted());
assert.equal((await report()).ran, true);
assert.equal((await report()).ran, false);

assert.equal(await lead("scheduler", async () => "led"), "led");
