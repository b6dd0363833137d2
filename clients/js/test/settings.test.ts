// Addresses, variables, client.toml, tokens and TLS.

import assert from "node:assert/strict";
import { createHash, createPrivateKey, X509Certificate } from "node:crypto";
import { chmodSync, mkdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { parseServers } from "../dist/address.js";
import { open } from "../dist/connect.js";
import type { Link } from "../dist/link.js";
import { read } from "../dist/node/certificates.js";
import { readConfig } from "../dist/node/config.js";
import { ConnectError, connect, DeniedError, lock } from "../dist/node/index.js";
import { ofThisHost, routeOf } from "../dist/node/route.js";
import { relay } from "./relay.js";
import { daemon, PACKAGE, scratch, start, TLS } from "./support.js";

function file(content: string | Buffer): string {
  const path = join(scratch(), "file");
  writeFileSync(path, content);
  return path;
}

function configured(text: string) {
  const HOME = scratch();
  mkdirSync(join(HOME, ".config/distrilock"), { recursive: true });
  writeFileSync(join(HOME, ".config/distrilock/client.toml"), text);
  return { HOME };
}

test("addresses are read as people write them", () => {
  assert.deepEqual(
    parseServers(' "db1, TLS://db2/;[::1]:7 ws://db3/, unix:///a b" ').map(({ text }) => text),
    ["tcp://db1:40800", "tls://db2:40802", "tcp://[::1]:7", "ws://db3:40801/distrilock", "unix:/a b"],
  );
  for (const text of ["", "http://db1", "db1:0", "db1:70000", "::1", "/a", "unix:", "db1/x"])
    assert.throws(() => parseServers(text), ConnectError, text);
});

test("client.toml is read as people save it, or its mistake is named", () => {
  const env = configured(`\ufeff# Joe's\r\nserver = [\r\n "db1", # "db9"\r\n 'db2',\r\n]\r\n\tcert='~/a#b' # mine`);
  const host = file('server = "db3"\nca = "ca.pem"\ncert = "c"\nkey = "k"\n');
  assert.deepEqual(readConfig(env, host), {
    servers: parseServers("db1 db2"),
    cert: join(env.HOME, "a#b"),
    key: undefined,
    ca: join(host, "../ca.pem"),
  });
  for (const text of [
    "server = db1",
    "server = “db1”",
    'sever = "db1"',
    "[client]",
    'ca = "b"',
    "server = []",
    'key = ["a"]',
  ]) {
    assert.throws(() => readConfig({}, file(`ca = "a"\n${text}`)), /file: line 2: /, text);
  }
  assert.throws(() => readConfig({}, file(Buffer.from('ca = "a"', "utf16le"))), /UTF-16/);
  assert.throws(() => readConfig({}, file(Buffer.from('\nca = "ä"', "latin1"))), /line 2 is not UTF-8/);
});

test("options go before variables, and variables before files", () => {
  const files = configured(`server = "file"\ntoken_file = "${file("\ufefffile\r\n")}"`);
  const variables = { ...files, DISTRILOCK_SERVER: "'variable'", DISTRILOCK_TOKEN: "7" };
  const chosen = ({ servers, options }: ReturnType<typeof routeOf>) => `${servers[0]?.host} ${options.token}`;
  assert.equal(chosen(routeOf({}, { ...files, DISTRILOCK_SERVER: "" })), "file file");
  assert.equal(chosen(routeOf({}, variables)), "variable 7");
  assert.equal(chosen(routeOf({}, { ...variables, DISTRILOCK_FENCE: "7" })), "variable file");
  assert.equal(chosen(routeOf({ server: "option", token: "option" }, variables)), "option option");
});

test("the socket of a daemon started by hand counts only in a private folder", () => {
  const XDG_RUNTIME_DIR = scratch();
  const folder = join(XDG_RUNTIME_DIR, "distrilock");
  const socket = join(folder, `distrilock-${statSync("/proc/self/ns/net").ino}.sock`);
  mkdirSync(folder);
  writeFileSync(socket, "");
  const hosts = () => ofThisHost({ XDG_RUNTIME_DIR }).map(({ host }) => host);
  assert.deepEqual(hosts().slice(-2), [socket, "127.0.0.1"]);
  chmodSync(folder, 0o777);
  assert(!hosts().includes(socket));
});

test("a token opens what the rules allow", async (t) => {
  const token = "a-token-of-the-tests";
  const hash = createHash("sha256").update(token).digest("hex");
  const { a, server } = await daemon(
    t,
    "--access",
    file(`[tokens]\nci = ["sha256:${hash}"]\n[[rule]]\nwho = ["token:ci"]\nmay = ["lock"]\n`),
  );
  await assert.rejects(a.lock("x"), DeniedError);
  await assert.rejects(connect(server, { token: "another-token" }), DeniedError);
  await (await lock("x", { server, tokenFile: file(`${token}\n`) })).verify();
});

test("a token is not sent where others could read it", async () => {
  const link: Partial<Link> = {
    take: () => ({ kind: "opened", isPrivate: false }),
    send: () => assert.fail("sent"),
    close() {},
  };
  await assert.rejects(
    open({ servers: parseServers("db1"), options: { token: "secret" }, dial: () => link as Link }, undefined),
    /in clear/,
  );
});

test("TLS checks both ends", async (t) => {
  const [ca, own, cert] = [join(TLS, "ca.pem"), file(readFileSync(join(TLS, "server.pem"))), join(TLS, "client.pem")];
  const { other, server } = await daemon(
    t,
    "--tls",
    "127.0.0.1:0",
    "--tls-cert",
    own,
    "--tls-key",
    own,
    "--tls-client-ca",
    ca,
  );
  const text = readFileSync(cert, "utf8");
  const der = {
    cert: file(new X509Certificate(text).raw),
    key: file(createPrivateKey(text).export({ format: "der", type: "pkcs8" })),
  };
  for (const form of [{ cert }, { cert: text }, der]) {
    await using client = await connect(other, { ca, ...form });
    assert.match(client.welcome.identity ?? "", /^cert:/);
    await client.run("x", (_, held) => held.verify());
  }
  await assert.rejects(connect(other, { cert }), /name the certificate's authority/);
  await assert.rejects(connect(other, { ca }), /only clients with a certificate/);
  await assert.rejects(connect(other, { ca, cert, key: own }), /name the key that belongs/);
  await assert.rejects(connect(server.replace("tcp", "tls"), { ca }), ConnectError);
  await assert.rejects(connect(other.replace("tls", "tcp")), /tls/i);
});

test("TLS uses X25519 in one round trip", async (t) => {
  const own = file(readFileSync(join(TLS, "server.pem")));
  const { other } = await daemon(t, "--tls", "127.0.0.1:0", "--tls-cert", own, "--tls-key", own);
  const { server, answered } = await relay(t, other);
  const options = JSON.stringify({ server: server.replace("tcp", "tls"), ca: join(TLS, "ca.pem") });
  const program = `import { lock } from "distrilock"; await lock("x", ${options}); console.log("held");`;
  // The host's settings for OpenSSL may prefer another group, and the client follows them.
  const env = { ...process.env, OPENSSL_CONF: "/dev/null" };
  const client = start(t, process.execPath, ["--input-type=module", "-e", program], { cwd: PACKAGE, env });
  assert.equal(await client.line(), "held");
  // The first record has the daemon's key, which a HelloRetryRequest would lack (RFC 8446, 4.2.8).
  const records = Buffer.concat(answered);
  const first = records.subarray(0, 5 + records.readUInt16BE(3));
  assert.ok(first.includes("00330024001d0020", 0, "hex"), first.toString("hex"));
});

test("certificate files count whole or are refused, as in the other clients", () => readsForms("forms.json"));

test("a certificate that is commented out or indented does not count", () => readsForms("switched-off.json"));

test("a comment in a key's file is only a comment, but a passphrase is named", () => {
  const text = readFileSync(join(TLS, "client.pem"), "utf8");
  const commented = `# NOT ENCRYPTED: keep it private\n${text}\n# renew in May\n`;
  assert.deepEqual(read(file(commented), "key"), read(text, "key"));
  const key = createPrivateKey(text);
  for (const type of ["pkcs8", key.asymmetricKeyType === "ec" ? "sec1" : "pkcs1"] as const) {
    const locked = key.export({ format: "pem", type, cipher: "aes-128-cbc", passphrase: "secret" });
    assert.throws(() => read(file(locked), "key"), /passphrase/);
  }
});

function readsForms(vectors: string): void {
  const { parts, cases } = JSON.parse(readFileSync(join(TLS, vectors), "utf8"));
  for (const { name, file: template, newline = "\n", encoding, has } of cases) {
    const text = template.replace(/\{(\w+)\}/g, (_: string, part: string) => parts[part]).replaceAll("\n", newline);
    const bytes = Buffer.from(text, encoding?.startsWith("utf-16") ? "utf16le" : "utf8");
    const path = file(encoding === "utf-16-be" ? bytes.swap16() : bytes);
    const letters = () =>
      read(path, "certificate")
        .map((block) => atob(block.split("-----")[2] ?? "").at(-1))
        .join("");
    if (has) assert.equal(letters(), has, name);
    else assert.throws(letters, ConnectError, name);
  }
}

test("a credential in a wrong address is not repeated", () => {
  const long = "secret".repeat(40);
  for (const text of ["tls://joe:secret/x@db1", `tls://${long}@db1`, "tls://db1?token=secret"]) {
    assert.throws(() => parseServers(text), { message: /^"tls:\/\/(\.{3}@db1|db1\?\.{3})" is not/ });
  }
});
