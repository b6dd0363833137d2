// Plays the steps of library.sh. STYLE is client or shortcut.

import { spawn } from "node:child_process";
import { once } from "node:events";
import * as distrilock from "distrilock";

/** @type {Record<string, distrilock.LockOptions>} */
const OPTIONS = {
  try: { waitMs: 0 },
  limit: { waitMs: 50 },
  long: { waitMs: 50_000 },
  shared: { shared: true },
  slots: { slots: 3 },
  take: { slots: 3, take: 2 },
  fence: { fence: true },
  priority: { priority: 5 },
  waiting: { replace: "waiting" },
  all: { replace: "all" },
};

/** @type {distrilock.Client | undefined} */
let client;
/** @type {distrilock.Lock} */
let held;
const connected = async () => (client ??= await distrilock.connect());

/** @param {string[]} words @returns {Promise<unknown>} */
async function play([verb, names, option]) {
  if (verb === "lock") {
    const locker = process.env.STYLE === "shortcut" ? distrilock : await connected();
    held = await locker.lock(names.includes(",") ? names.split(",") : names, OPTIONS[option]);
    return `held [${held.slots}]${held.fence ? " with a fence" : ""}`;
  }
  if (verb === "list") return (await (await connected()).list()).length;
  if (verb === "lost") return (await held.waitLost()).name;
  if (verb === "stamp") {
    const age = await held.stamp();
    await held.stamp(0);
    return age !== undefined;
  }
  await held[verb]();
  return "ok";
}

for (const step of process.argv.slice(2)) {
  if (step.startsWith("sh ")) await once(spawn("bash", ["-c", step.slice(3)], { stdio: "inherit" }), "exit");
  else console.log(String(await play(step.split(" ")).catch((error) => error.name)));
}
process.exit();
