// The installed package under module loaders, Jest, fake timers and a bundler.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { cwd, output, TOOLS, write } from "./project.js";
import { daemon, node, PACKAGE, scratch, start } from "./support.js";

/** Returns the first line that Node prints. It has to end well. */
async function printed(t: TestContext, server: string, args: string[], folder = cwd): Promise<string> {
  const program = node(t, server, args, folder);
  const line = await program.line();
  assert.equal(await program.status, 0);
  return line;
}

async function silentServer(t: TestContext): Promise<string> {
  const listener = createServer((socket) => socket.on("error", () => {}).resume());
  await once(listener.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    listener.close();
  });
  return `tcp://127.0.0.1:${(listener.address() as AddressInfo).port}`;
}

write("required.cjs", 'module.exports = require("distrilock");');
write(
  "both.mjs",
  `import * as imported from "distrilock";
  import required from "./required.cjs";
  const names = Object.keys(imported);
  const wrong = names.filter((name) => imported[name] !== required[name]);
  const errors = names.filter((name) => name.endsWith("Error"));
  wrong.push(...errors.filter((name) => new imported[name]("").name !== name || imported[name].name !== name));
  const inner = () => required.lock("x", { waitMs: 0 }).catch((error) => error instanceof imported.BusyError);
  const isBusy = process.env.DISTRILOCK_SERVER ? imported.run("x", inner) : Promise.resolve(true);
  isBusy.then((isBusy) => console.log(JSON.stringify({ wrong, isBusy, hasErrors: errors.length > 20 })));`,
);
const ONE_COPY = JSON.stringify({ wrong: [], isBusy: true, hasErrors: true });

test("import and require give the same classes, even if Node cannot require an ES module", async (t) => {
  const { server } = await daemon(t);
  for (const flags of [[], ["--no-experimental-require-module"]]) {
    assert.equal(await printed(t, server, [...flags, "both.mjs"]), ONE_COPY);
  }
});

test("a minified bundle has one copy of the package, and its errors keep their names", async (t) => {
  const { server } = await daemon(t);
  for (const [platform, format, name] of [
    ["node", "esm", "bundle.mjs"],
    ["node", "cjs", "bundle.cjs"],
    ["browser", "iife", "bundle.js"],
  ] as const) {
    const folder = scratch();
    const flags = [`--platform=${platform}`, `--format=${format}`, `--outfile=${join(folder, name)}`];
    await output(join(TOOLS, ".bin/esbuild"), "both.mjs", "--bundle", "--minify", ...flags);
    assert.equal(await printed(t, platform === "node" ? server : "", [name], folder), ONE_COPY);
  }
});

test("TypeScript takes the classes of import and of require for the same", async () => {
  write("client.cts", 'import { connect } from "distrilock"; export const client = connect();');
  write(
    "user.mts",
    `import type { Client } from "distrilock";
    import { client } from "./client.cjs";
    export const same: Promise<Client> = client;`,
  );
  const flags = "--strict --noEmit --skipDefaultLibCheck --target es2022 --module node16".split(" ");
  assert.equal(await output(join(PACKAGE, "node_modules/.bin/tsc"), ...flags, "user.mts"), "");
});

test("Jest loads the package with its default settings, and fake timers do not reach it", async (t) => {
  const [{ server }, silent] = [await daemon(t), await silentServer(t)];
  const body = `
    test("a lock outlasts a day on the fake clock", async () => {
      jest.useFakeTimers();
      await run("x", async (signal, held) => {
        expect(jest.getTimerCount()).toBe(0);
        jest.advanceTimersByTime(86_400_000);
        jest.setSystemTime(0);
        await held.verify();
        await expect(lock("x", { waitMs: 50 })).rejects.toThrow(LockTimeoutError);
      });
    }, 60_000);
    test("a time limit runs out while the fake clock stands still", async () => {
      jest.useFakeTimers();
      await expect(connect("${silent}", { connectTimeoutMs: 50 })).rejects.toThrow("no answer within 50 ms");
    }, 60_000);`;
  const load = 'const { connect, lock, LockTimeoutError, run } = require("distrilock");';
  write("faked-later.test.js", `${load} ${body}`);
  write("faked-first.test.js", `jest.useFakeTimers(); ${load} ${body}`);
  const jest = [join(TOOLS, "jest/bin/jest.js"), "--json", "--runInBand", `--cacheDirectory=${scratch()}`];
  const program = node(t, server, jest, cwd);
  const { numPassedTests, testResults } = JSON.parse(await program.line());
  assert.deepEqual([numPassedTests, await program.status], [4, 0], JSON.stringify(testResults));
});

test("the fake timers of node:test do not reach the package", async (t) => {
  const [{ server }, silent] = [await daemon(t), await silentServer(t)];
  write(
    "mocked.mjs",
    `import { mock } from "node:test";
    import { connect, run } from "distrilock";
    mock.timers.enable();
    await run("x", (signal, held) => (mock.timers.tick(86_400_000), held.verify()));
    console.log(await connect("${silent}", { connectTimeoutMs: 50 }).catch(String));`,
  );
  assert.match(await printed(t, server, ["mocked.mjs"]), /no answer within 50 ms/);
});

test("a name is cut at a character, even without TextEncoder, which jsdom lacks", async (t) => {
  const { server } = await daemon(t);
  write(
    "named.cjs",
    `delete globalThis.TextEncoder;
    require("distrilock").connect({ name: "%é€" + "😀".repeat(40) }).then((client) =>
      client.run("x", async () => console.log((await client.peek("x")).holders[0].name)));`,
  );
  assert.equal(await printed(t, server, ["named.cjs"]), `%é€${"😀".repeat(30)}`);
});

test("mocks of the network do not reach the package", async (t) => {
  const { server } = await daemon(t);
  const mocks = {
    nock: `const nock = require("${TOOLS}/nock").default; nock.disableNetConnect();
      nock("http://shop.test").get("/").reply(200, "mocked");
      ask = () => fetch("http://shop.test/").then((reply) => reply.text());`,
    mitm: `require("${TOOLS}/mitm")().on("connect", (socket) => socket.bypass());`,
    socket: 'require("node:net").Socket.prototype.connect = () => { throw new Error("no network"); };',
  };
  for (const [name, mock] of Object.entries(mocks)) {
    write(
      `${name}.test.cjs`,
      `let ask = async () => "mocked"; ${mock}
      require("node:test")("work under a lock", async () => {
        require("node:assert").equal(await require("distrilock").run("x", { waitMs: 60000 }, ask), "mocked");
      });`,
    );
    const suite = start(t, process.execPath, [`${name}.test.cjs`], { cwd, env: { DISTRILOCK_SERVER: server } });
    suite.child.stdout.resume();
    assert.equal(await suite.status, 0, name);
  }
});
