// Start this several times: one leads, and the next takes over when it ends.
import { lock } from "distrilock";

const leader = await lock("leader", { fence: true });
console.log(`leading with fence ${leader.fence}`);
const lost = await leader.waitLost();
console.log(`no longer leading: ${lost?.message}`);
process.exitCode = 1;
