// Takes one of four slots. The end of the scope releases it, and closes the client.
import { connect } from "distrilock";

await using client = await connect({ name: "trainer" });
await using gpu = await client.lock("gpu", { slots: 4, fence: true });
console.log(`training on GPU ${gpu.slot} with fence ${gpu.fence}`);
