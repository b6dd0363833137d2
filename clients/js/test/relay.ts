// A proxy for a daemon, which counts connections and lets a test end them.

import { once } from "node:events";
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";

export async function relay(t: TestContext, server: string) {
  /** The clients' ends, in the order in which they were accepted. */
  const accepted: Socket[] = [];
  /** What the clients have sent. */
  const sent: Buffer[] = [];
  /** What the daemon has sent. */
  const answered: Buffer[] = [];
  const listener = createServer({ noDelay: true }, (near) => {
    accepted.push(near);
    const far = createConnection({ port: Number(new URL(server).port), host: "127.0.0.1", noDelay: true });
    for (const each of [near, far]) each.on("error", () => (each === near ? far : near).end());
    near.pipe(far).pipe(near);
    near.on("data", (bytes: Buffer) => sent.push(bytes));
    far.on("data", (bytes: Buffer) => answered.push(bytes));
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    listener.close();
  });
  return { server: `tcp://127.0.0.1:${(listener.address() as AddressInfo).port}`, accepted, sent, answered };
}
