// A program as one was written for the npm package of ba8b48c. DISTRILOCK_SERVER says where the
// daemon is.

import assert from "node:assert/strict";
import { connect, DeniedError, IncompleteHistoryError, MismatchError, run } from "distrilock";

await using client = await connect();
assert.deepEqual(await client.settings("rig"), []);
const changed = client.configure(
  { do: "reserve", name: "rig", reason: "mine" },
  { do: "lift", name: "rig", reason: "repairs" },
  { do: "policy", name: "rig", fixedOrder: true, pauseAfter: 3 },
);
await assert.rejects(changed, DeniedError);
const kinds = [{ members: ["rig1"] }, { except: ["rig1"] }];
await assert.rejects(client.lock("rig", { pool: true, kinds }), MismatchError);
await client.run("deploy", (_, held) => held.report(1));
await assert.rejects(client.history({ ageMs: 86_400_000, byMember: true }), IncompleteHistoryError);

for (const order of [1, 2, 3]) assert.equal(await run(`order-${order}`, () => order), order);
