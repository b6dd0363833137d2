// Real daemons and programs for the tests. Each ends with its test.

import assert from "node:assert/strict";
import { type ChildProcess, type SpawnOptionsWithoutStdio, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { orNothing } from "../dist/node/files.js";
import { type Client, connect } from "../dist/node/index.js";

const TIMEOUT_MS = 60_000;

export const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
export const TLS = join(PACKAGE, "../python/tests/tls");
export const PROGRAMS = process.env.DISTRILOCK_PROGRAMS ?? join(PACKAGE, "../../target/debug");
export const TARBALL = process.env.DISTRILOCK_TARBALL;

const root = mkdtempSync(join(tmpdir(), "distrilock-js-"));
process.on("exit", () => rmSync(root, { recursive: true, force: true, maxRetries: 5 }));
export const scratch = () => mkdtempSync(join(root, "t"));

// The developer's own settings must not reach the tests.
for (const name of Object.keys(process.env)) if (name.startsWith("DISTRILOCK_")) delete process.env[name];
process.env.XDG_CONFIG_HOME = root;
// A daemon takes the clients of a private Unix socket for administrators.
process.umask(0o077);

export async function eventually(holds: () => unknown): Promise<void> {
  const until = performance.now() + TIMEOUT_MS;
  while (!(await holds())) {
    assert(performance.now() < until, `it does not happen: ${holds}`);
    await sleep(20);
  }
}

export const queued = (client: Client, name: string, count: number) =>
  eventually(async () => (await client.peek(name)).waiters === count);

/** Stops a process. Its threads may run on for a moment after the signal. */
export async function freeze(child: ChildProcess): Promise<void> {
  child.kill("SIGSTOP");
  const tasks = `/proc/${child.pid}/task`;
  const isStopped = (task: string) => orNothing(() => readFileSync(`${tasks}/${task}/stat`, "utf8").includes(") T "));
  await eventually(() => readdirSync(tasks).every(isStopped));
}

/** A daemon's keeper would outlive the test. */
function killChildrenOf(pid: number | undefined): void {
  for (const task of orNothing(() => readdirSync(`/proc/${pid}/task`)) ?? []) {
    const children = orNothing(() => readFileSync(`/proc/${pid}/task/${task}/children`, "utf8").match(/\d+/g));
    for (const each of children ?? []) orNothing(() => process.kill(Number(each), "SIGKILL"));
  }
}

export function start(t: TestContext, program: string, args: string[], options: SpawnOptionsWithoutStdio = {}) {
  const child = spawn(program, args, options);
  let errors = "";
  child.stderr.on("data", (bytes) => {
    errors += bytes;
  });
  const status = once(child, "close").then(([code]) => code);
  const exited = once(child, "exit");
  t.after(async () => {
    child.stdin.end();
    if (!options.killSignal && child.exitCode === null && child.signalCode === null) killChildrenOf(child.pid);
    child.kill(options.killSignal ?? "SIGKILL");
    await exited;
    // The keeper of a daemon that the test has killed still has them.
    child.stdout.destroy();
    child.stderr.destroy();
    await status;
  });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const line = async (): Promise<string> =>
    (await lines.next()).value ?? assert.fail(`status ${await status}: ${errors}`);
  return { child, line, status };
}

/** Runs Node with a daemon's address in its environment. */
export function node(t: TestContext, server: string, args: string[], cwd = PACKAGE) {
  return start(t, process.execPath, args, { cwd, env: { ...process.env, DISTRILOCK_SERVER: server } });
}

export function script(t: TestContext, server: string, text: string) {
  return node(t, server, ["--input-type=module", "-e", `import { connect, lock, run } from "distrilock"; ${text}`]);
}

/** Runs a program under `distrilock run`, with a shell in between. */
export function under(t: TestContext, server: string, runs: string[][], text: string) {
  const command = runs.flatMap((args) => [join(PROGRAMS, "distrilock"), "run", ...args, "--"]);
  const program = [
    process.execPath,
    "--input-type=module",
    "-e",
    `import { connect, lock } from "distrilock"; ${text}`,
  ];
  const env = { ...process.env, DISTRILOCK_SERVER: server };
  return start(t, "env", [...command, "sh", "-c", '"$@"; exit', "sh", ...program], { cwd: PACKAGE, env });
}

/** Starts a daemon. `other` is the address of the listener that the flags add, if they add one. */
export const daemon = (t: TestContext, ...flags: string[]) => daemonOver(t, scratch(), ...flags);

export async function daemonOver(t: TestContext, directory: string, ...flags: string[]) {
  const unix = `unix:${scratch()}/a socket`;
  const args = ["-d", directory, "--tcp", "127.0.0.1:0", "--tcp", unix, ...flags];
  const { child, line } = start(t, join(PROGRAMS, "distrilockd"), args);
  let [server, other] = ["", ""];
  for (const _ of args.filter((flag) => /^--(tcp|tls|ws)$/.test(flag))) {
    const [kind, address = ""] = (await line()).split(" ");
    if (!address.startsWith("127.")) continue;
    if (kind === "tcp") server = `tcp://${address}`;
    else other = `${kind}://${address}`;
  }
  return { child, directory, server, unix, other, a: await connect(server, { name: "a" }), b: await connect(server) };
}
