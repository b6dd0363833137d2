// How the thread of the sockets connects.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import { type AddressInfo, createServer } from "node:net";
import { test } from "node:test";
import { MessageChannel, Worker } from "node:worker_threads";

const { source }: { source: string } = createRequire(import.meta.url)("../dist/cjs/node/thread-source.js");
const host = "127.0.0.47";

test("a connection to itself counts as refused", async (t) => {
  const thread = new Worker(source, { eval: true });
  t.after(() => thread.terminate());
  for (const tls of [undefined, {}]) {
    const listener = createServer().listen(0, host);
    await once(listener, "listening");
    const { port } = listener.address() as AddressInfo;
    await once(listener.close(), "close");
    const { port1, port2: reports } = new MessageChannel();
    const { port2: channel } = new MessageChannel();
    const address = { host, port, localAddress: host, localPort: port };
    thread.postMessage({ channel, reports, address, tls, lineBytesMax: 100 }, [channel, reports]);
    const [event] = await once(port1, "message");
    assert.equal(event.code, "ECONNREFUSED");
  }
});
