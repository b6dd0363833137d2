// Works under a lock, and stops if the lock is lost.
import { setTimeout as sleep } from "node:timers/promises";
import { run } from "distrilock";

await run("nightly", { waitMs: 60_000 }, async (signal) => {
  for (let part = 1; part <= 3; part++) {
    console.log("working on part", part);
    await sleep(100, undefined, { signal }); // rejects if the lock is lost
  }
});
