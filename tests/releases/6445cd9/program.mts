// A program as one was written for the npm package of 6445cd9. DISTRILOCK_SERVER says where the
// daemon is.

import assert from "node:assert/strict";
import { connect, run } from "distrilock";

await using client = await connect();

// Without fast paths, each call has a session of its own.
process.env.DISTRILOCK_NO_FAST_PATHS = "1";
const sessions = new Set<unknown>();
for (let call = 0; call < 3; call++) {
  await run("deploy", { waitMs: 60_000 }, async (signal) => {
    sessions.add((await client.peek("deploy")).holders[0].session);
    signal.throwIfAborted();
  });
}
assert.equal(sessions.size, 3);

assert.equal(await client.run("outer", () => client.run("inner", () => "complete")), "complete");
