// client.toml: the vectors that bind all readers, and its places.

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { damages, placesOf, readConfig } from "../dist/node/config.js";
import { ConnectError } from "../dist/node/index.js";
import { settingsOf } from "../dist/node/route.js";
import { daemon, PACKAGE, scratch, start } from "./support.js";

/** See clients/conformance/README.md. */
interface Vector {
  name: string;
  files?: Record<string, string | { hex?: string; text?: string; pad_to?: number; directory?: boolean; link?: string }>;
  env?: Record<string, string>;
  settings?: object;
  warnings?: string[];
  error?: string[];
  or_error?: boolean;
}

function create(root: string, files: Vector["files"] = {}): void {
  for (const [name, content] of Object.entries(files)) {
    const path = join(root, name);
    const { hex, text = "", pad_to = 0, directory, link } = typeof content === "string" ? { text: content } : content;
    mkdirSync(directory ? path : dirname(path), { recursive: true });
    if (link) symlinkSync(link, path);
    else if (!directory) writeFileSync(path, hex === undefined ? text.padEnd(pad_to, "\n") : Buffer.from(hex, "hex"));
  }
}

function check(root: string, { files, env: more, settings, warnings = [], error, or_error }: Vector): void {
  create(root, files);
  const env = { HOME: join(root, "home"), USERPROFILE: join(root, "home"), ...more };
  let found: ReturnType<typeof settingsOf>;
  try {
    found = settingsOf({}, env, readConfig(env, join(root, "etc/client.toml")));
  } catch (thrown) {
    if (!(thrown instanceof ConnectError) || !(error || or_error)) throw thrown;
    for (const part of error ?? []) assert(thrown.message.includes(part), `${part} is not in: ${thrown.message}`);
    return;
  }
  const { servers, outlastsMs, ...rest } = found;
  const silence_max = outlastsMs && outlastsMs / 1000;
  const all = Object.entries({ ...rest, servers: servers?.map(({ text }) => text), silence_max });
  assert.deepEqual(Object.fromEntries(all.filter(([, value]) => value !== undefined)), settings);
  assert.deepEqual(servers ? [] : damages(env, join(root, "etc/client.toml")), warnings);
}

test("every form of the vectors is read or refused", () => {
  const vectors: Vector[] = JSON.parse(readFileSync(join(PACKAGE, "../conformance/client-toml.json"), "utf8"));
  const failures = vectors.flatMap((vector) => {
    const root = scratch();
    try {
      check(root, JSON.parse(JSON.stringify(vector).replaceAll("{root}", root)));
      return [];
    } catch (error) {
      return `${vector.name}: ${error}`;
    }
  });
  assert.deepEqual([vectors.length > 0, failures], [true, []]);
});

test("a mistake is reported without the text around it", () => {
  const root = scratch();
  create(root, { "client.toml": "token = secret\n" });
  assert.throws(
    () => readConfig({}, join(root, "client.toml")),
    ({ message }: Error) => message.includes("line 1") && !message.includes("secret"),
  );
});

test("each system has its places", () => {
  const env = { APPDATA: "C:\\app", HOME: "/people/joe", USERPROFILE: "C:\\joe", ProgramData: "C:\\data" };
  const onWindows = (...folders: string[]) => folders.map((folder) => `${folder}\\distrilock\\client.toml`);
  assert.deepEqual(placesOf(env, "win32"), {
    user: onWindows("C:\\app", "\\people\\joe\\.config", "C:\\joe\\.config"),
    host: onWindows("C:\\data", "\\etc"),
  });
  assert.deepEqual(placesOf({ ...env, XDG_CONFIG_HOME: "D:\\own" }, "win32").user, onWindows("D:\\own"));
  assert.deepEqual(placesOf({ APPDATA: "relative" }, "win32").user, []);
  assert.deepEqual(placesOf(env, "darwin"), {
    user: ["/people/joe/.config/distrilock/client.toml"],
    host: ["/etc/distrilock/client.toml"],
  });
});

test("the CommonJS build has the parser too", async (t) => {
  const { server } = await daemon(t);
  const XDG_CONFIG_HOME = scratch();
  create(XDG_CONFIG_HOME, { "distrilock/client.toml": `"server" = """\n${server}"""` });
  const text = 'require("distrilock").connect().then(({ server }) => console.log(server))';
  const options = { cwd: PACKAGE, env: { ...process.env, XDG_CONFIG_HOME } };
  assert.equal(await start(t, process.execPath, ["--input-type=commonjs", "-e", text], options).line(), server);
});

test("the file's silence extends the deadline as far as the daemon allows, unless the program has its own", async (t) => {
  const XDG_CONFIG_HOME = scratch();
  create(XDG_CONFIG_HOME, { "distrilock/client.toml": 'silence_max = "2m"' });
  const options = { cwd: PACKAGE, env: { ...process.env, XDG_CONFIG_HOME } };
  for (const [flag, own, deadlineMs] of [
    ["--lock-delay=5m", undefined, 262_000],
    ["--lock-delay=2m", undefined, 110_000],
    ["--lock-delay=5m", 100_000, 100_000],
  ] as const) {
    const { server } = await daemon(t, "--dead-after=5m", flag);
    const text = `require("distrilock").lock("a", { server: "${server}", silenceMaxMs: ${own} })
      .then((held) => console.log(held.validForMs))`;
    const validMs = Number(await start(t, process.execPath, ["--input-type=commonjs", "-e", text], options).line());
    assert(validMs <= deadlineMs && validMs > deadlineMs - 60_000, `${validMs} with ${flag}`);
  }
});
