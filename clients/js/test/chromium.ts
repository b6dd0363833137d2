// Drives a real Chromium through the DevTools protocol, on the pipes 3 and 4.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import type { Readable, Writable } from "node:stream";
import type { TestContext } from "node:test";
import { eventually, scratch } from "./support.js";

const FLAGS = [
  "--headless",
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  // The menus of the address bar would take half of its start.
  "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup",
  "--no-proxy-server",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  "--remote-debugging-pipe",
  // As root, Chromium does not start with its sandbox.
  ...(process.getuid?.() === 0 ? ["--no-sandbox"] : []),
];

/** Returns a function that opens a tab. */
export function chromium(t: TestContext) {
  const child = spawn("chromium", [...FLAGS, `--user-data-dir=${scratch()}`, "about:blank"], {
    stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"],
  });
  const ended = once(child, "close");
  t.after(async () => {
    child.kill();
    await ended;
  });
  const replies = new EventEmitter();
  let [input, lastId] = ["", 0];
  (child.stdio[4] as Readable).setEncoding("utf8").on("data", (text) => {
    const messages = (input + text).split("\0");
    input = messages.pop() ?? "";
    for (const message of messages.map((each) => JSON.parse(each))) replies.emit(String(message.id), message);
  });
  async function call(method: string, params: object, sessionId?: string) {
    (child.stdio[3] as Writable).write(`${JSON.stringify({ id: ++lastId, method, params, sessionId })}\0`);
    const [reply] = await Promise.race([once(replies, String(lastId)), ended]);
    assert(reply?.result && !reply.result.exceptionDetails, `${method}: ${JSON.stringify(reply)}`);
    return reply.result;
  }
  return async (url: string) => {
    const { targetId } = await call("Target.createTarget", { url });
    const { sessionId } = await call("Target.attachToTarget", { targetId, flatten: true });
    const evaluate = async (expression: string) =>
      (await call("Runtime.evaluate", { expression, awaitPromise: true }, sessionId)).result.value;
    // The tab's first, empty document may go away during the question.
    await eventually(() =>
      evaluate('location.protocol === "http:" && document.readyState === "complete"').catch(() => false),
    );
    return { evaluate, close: () => call("Target.closeTarget", { targetId }) };
  };
}
