// What the thread of the sockets does while the event loop is blocked.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { parseServer } from "../dist/address.js";
import { SocketLink } from "../dist/node/socket.js";
import { relay } from "./relay.js";
import { daemon, eventually, freeze, PROGRAMS, script, start } from "./support.js";

const HEAD = `const { readSync } = await import("node:fs");
  const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  const blockForInput = () => readSync(0, Buffer.alloc(1));`;

test("requests that do not fit into the socket arrive whole, and so do their replies", async (t) => {
  const { a, child, unix } = await daemon(t, "--dead-after=600s");
  const text = `${HEAD} const client = await connect({ silenceMaxMs: 400000 }); console.log(); blockForInput();
    const names = Array.from({ length: 900 }, (_, index) => String(index).padEnd(250, "x"));
    const calls = [...names, "last"].map((name) => client.lock(name, { waitMs: 0 }));
    console.log(); blockForInput();
    console.log((await Promise.all(calls)).length);`;
  const program = script(t, unix, text);
  await program.line();
  await freeze(child);
  program.child.stdin.write("\n");
  await program.line();
  child.kill("SIGCONT");
  await eventually(async () => (await a.peek("last")).locked);
  program.child.stdin.write("\n");
  assert.equal(await program.line(), "901");
});

test("the time to stop counts from when a revocation arrived", async (t) => {
  const { server: direct, unix } = await daemon(t);
  const { server, accepted } = await relay(t, direct);
  // The thread may read the revocation some time after the relay has written it.
  const text = `${HEAD} const held = await lock("x"); console.log(); blockForInput(); block(4000);
    console.log(String(held.lost.timeLeftMs));`;
  const program = script(t, server, text);
  await program.line();
  const write = t.mock.method(accepted[0] ?? assert.fail(), "write");
  start(t, join(PROGRAMS, "distrilock"), ["kick", "--server", unix, "--reason=test", "--after=60s", "x"]);
  await eventually(() => write.mock.calls.some((call) => String(call.arguments[0]).includes("revoke")));
  program.child.stdin.write("\n");
  const leftMs = Number(await program.line());
  assert(leftMs > 0 && leftMs <= 59_000, String(leftMs));
});

test("a program that is blocked right after its first write still gets its lock", async (t) => {
  const { child, server: direct } = await daemon(t);
  const { server, sent } = await relay(t, direct);
  await freeze(child);
  const text = `${HEAD} process.stdin.once("data", () => { console.log(); block(5500); });
    await (await lock("x", { silenceMaxMs: 5000, connectTimeoutMs: 60000 })).verify(); console.log("held");`;
  const program = script(t, server, text);
  await eventually(() => sent.join("").includes("acquire"));
  program.child.stdin.write("\n");
  await program.line();
  child.kill("SIGCONT");
  assert.equal(await program.line(), "held");
});

test("the thread sends heartbeats only while they are needed, and again after a pause", async (t) => {
  let heard = "";
  const listener = createServer((socket) => {
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
      heard += bytes;
    });
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  t.after(() => listener.close());
  const server = parseServer(`tcp://127.0.0.1:${(listener.address() as AddressInfo).port}`);
  const link = new SocketLink(server, undefined);
  t.after(() => link.close());
  link.setFallbackHeartbeat(1);
  await eventually(() => heard.includes("ping"));
  link.setFallbackHeartbeat(0);
  link.send(["idle"]);

  // The thread's timers fire in order, so this link's heartbeat shows that the other one was due.
  const witness = new SocketLink(parseServer((await daemon(t)).server), undefined);
  t.after(() => witness.close());
  witness.setFallbackHeartbeat(20);
  await eventually(() => witness.take()?.kind === "pinged");
  link.send(["still idle"]);
  await eventually(() => heard.includes("still idle\n"));
  assert(heard.endsWith("idle\nstill idle\n"), heard.slice(-200));

  link.setFallbackHeartbeat(1);
  await eventually(() => /still idle\n.*ping/.test(heard));
});

test("a program gets its lock although Node has no shared memory", async (t) => {
  const { server } = await daemon(t);
  const text = `delete globalThis.SharedArrayBuffer;
    const held = await (await connect()).lock("a");
    await held.release();
    console.log("released");`;
  assert.equal(await script(t, server, text).line(), "released");
});
