// A program as one was written for the npm package of c904673. DISTRILOCK_SERVER says where the
// daemon is.

import assert from "node:assert/strict";
import { connect, DeniedError, IncompleteHistoryError, MismatchError, nameOfText, ReplacedError, run } from "distrilock";

await using client = await connect();
await using other = await connect();
assert.deepEqual(await client.settings(), []);
await assert.rejects(client.configure({ do: "set", name: "rig", size: 8 }), DeniedError);
await assert.rejects(client.lock("rig", { pool: true, where: { board: "rpi4" } }), MismatchError);

const job = [
  { name: "deploy", noWait: true },
  { name: "gpu", resource: true },
];
await client.run(job, { sequence: 42 }, async (_, held) => {
  assert.deepEqual([held.members, held.ranges], [[], []]);
  await assert.rejects(other.lock(job), { name: "BusyError", paused: false });
});
await assert.rejects(other.lock("deploy", { sequence: 41 }), ReplacedError);
assert.equal(await run(["gpu", nameOfText("feature/a b")], { sequence: 1 }, async () => "ran"), "ran");
await assert.rejects(client.history({ ageMs: 86_400_000 }), IncompleteHistoryError);
