// The browser build in a real Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { chromium } from "./chromium.js";
import { daemon, eventually, PACKAGE, queued } from "./support.js";

const STATUS = 'document.querySelector("p").textContent';

test("the package takes, keeps and loses locks in Chromium", async (t) => {
  const site = createServer(async (request, response) => {
    const { pathname } = new URL(request.url ?? "", "http://127.0.0.1");
    response.setHeader("content-type", pathname.endsWith(".js") ? "text/javascript" : "text/html");
    response.end(await readFile(join(PACKAGE, pathname)).catch(() => ""));
  });
  await once(site.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    site.close();
  });
  const origin = `http://127.0.0.1:${(site.address() as AddressInfo).port}`;
  const { a, child, other } = await daemon(t, "--ws", "127.0.0.1:0", "--allow-origin", origin, "--dead-after=600s");
  const open = chromium(t);
  const page = `${origin}/examples/editor.html?server=${other}`;
  const first = await open(page);
  await eventually(async () => (await first.evaluate(STATUS)) === "editing");
  const second = await open(page);
  const inPage = (tab: typeof first, code: string) =>
    tab.evaluate(`import("/dist/browser.js").then(async ({ connect }) => { ${code} })`);

  await t.test("heartbeats extend a lock, and await using releases it", async () => {
    const code = `const client = await connect("${other}", { silenceMaxMs: 20_000 });
      await using held = await client.lock("x", { fence: true });
      const end = () => performance.now() + held.validForMs;
      for (const was = end(); end() < was + 1000; held.check()) await new Promise((go) => setTimeout(go, 50));
      return typeof held.fence;`;
    assert.equal(await inPage(first, code), "bigint");
    assert(await a.tryLock("x"));
  });

  await t.test("a closed tab passes its lock on", async () => {
    await queued(a, "draft", 1);
    assert.equal(await second.evaluate(STATUS), "waiting");
    await first.close();
    await eventually(async () => (await second.evaluate(STATUS)) === "editing");
  });

  await t.test("a page that is left or closed does not leave its lock delayed", async () => {
    const code = `globalThis.held = await (await connect("${other}", { stopWithinMs: 240_000 })).lock("y");`;
    for (const isClosed of [false, true]) {
      const tab = await open(page);
      await inPage(tab, code);
      await (isClosed ? tab.close() : tab.evaluate('setTimeout(() => location.assign("/package.json"))'));
      await (await a.lock("y", { waitMs: 60_000 })).release();
    }
  });

  await t.test("a page in the back/forward cache holds nothing, and learns that when it returns", async (t) => {
    for (const flag of ["--dead-after=600s", "--lock-delay=0"]) {
      const own = await daemon(t, "--ws", "127.0.0.1:0", "--allow-origin", origin, flag);
      const tab = await open(`${origin}/package.json`);
      await inPage(tab, `globalThis.held = await (await connect("${own.other}")).lock("y");`);
      await tab.evaluate('setTimeout(() => location.assign("/biome.json"))');
      await own.a.lock("y", { waitMs: 60_000 });
      const isAt = (path: string) =>
        eventually(() => tab.evaluate(`location.pathname === "${path}"`).catch(() => false));
      await isAt("/biome.json");
      await tab.evaluate("setTimeout(() => history.back())");
      await isAt("/package.json");
      // A browser may drop a page from that cache at any time.
      assert.match(
        await tab.evaluate('globalThis.held ? String(held.signal.reason) : "dropped"'),
        /page was left|dropped/,
      );
    }
  });

  await t.test("a daemon that does not admit the page is explained", async (t) => {
    const closed = await daemon(t, "--ws", "127.0.0.1:0");
    assert.match(
      await inPage(second, `return connect("${closed.other}").catch(String);`),
      /ConnectError.*--allow-origin/,
    );
  });

  await t.test("the page stops editing when the daemon dies", async () => {
    child.kill("SIGKILL");
    await eventually(() => second.evaluate('document.querySelector("textarea").disabled'));
    assert.match(await second.evaluate(STATUS), /are lost/);
  });
});
