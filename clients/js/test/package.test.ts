// Installs the tarball as a user does, and runs the manual's programs and the examples with it.

import assert from "node:assert/strict";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../dist/node/index.js";
import { cwd, output, TOOLS, write } from "./project.js";
import { daemon, node, PACKAGE, PROGRAMS, queued, start } from "./support.js";

const text = (path: string) => readFileSync(join(PACKAGE, path), "utf8");
const blocks = (page: string) => [...text(page).matchAll(/^```[jt]s\n(.*?)^```/gms)].map(([, code]) => code);
const example = (name: string) => text(`examples/${name}`).replace(/.*\n/, "");

cpSync(join(cwd, "node_modules/distrilock/examples"), cwd, { recursive: true });
cpSync(join(TOOLS, "node-cron"), join(cwd, "node_modules/node-cron"), { recursive: true });

test("the package has the daemon's version, and no dependencies", async () => {
  const { version, dependencies } = JSON.parse(text("package.json"));
  assert.equal((await output(join(PROGRAMS, "distrilockd"), "-V")).split(" ")[1], version);
  assert.equal(dependencies, undefined);
});

test("the installed package names its repository, and has no script that npm would warn of", () => {
  const { repository, scripts } = JSON.parse(readFileSync(join(cwd, "node_modules/distrilock/package.json"), "utf8"));
  assert.match(repository.url, /^git\+/);
  assert.equal(scripts, undefined);
});

test("the programs of the manual run alone and beside a holder, and the types need nothing else", async (t) => {
  // Clients of the Unix socket may change the settings.
  const { unix: server } = await daemon(t);
  const [first, typed, report = "", rigs = "", ...more] = blocks("../../docs/clients/javascript.md");
  assert.deepEqual([first, typed, more], [example("nightly.mjs"), example("slots.mts"), []]);
  assert.deepEqual(blocks("README.md"), [first]);
  writeFileSync(join(cwd, "report.mjs"), report);
  writeFileSync(join(cwd, "rigs.mjs"), rigs);
  await output(
    join(PACKAGE, "node_modules/.bin/tsc"),
    ..."--strict --skipDefaultLibCheck --target es2022 --module nodenext slots.mts".split(" "),
  );
  const printed = {
    "nightly.mjs": /part 1/,
    "slots.mjs": /GPU 0 with fence \d/,
    "report.mjs": /no host/,
    "rigs.mjs": /testing on rig1/,
  };
  for (const [name, expected] of Object.entries(printed)) {
    const program = node(t, server, [name], cwd);
    assert.match(await program.line(), expected);
    assert.equal(await program.status, 0);
  }

  // This daemon has no stamp yet, so only the competitor keeps the report from being sent.
  const { unix } = await daemon(t);
  const competitor = await connect(unix);
  await competitor.configure({ do: "set", name: "rig", members: [{ name: "rig1" }] });
  await competitor.run("report", async () => {
    const program = node(t, unix, ["report.mjs"], cwd);
    await assert.rejects(program.line(), { message: "status 0: " }, "it must end without any output");
  });
  for (const [name, lock, options] of [
    ["nightly.mjs", "nightly", {}],
    ["slots.mjs", "gpu", { slots: 4, take: 4 }],
    ["rigs.mjs", "rig", { pool: true }],
  ] as const) {
    const held = await competitor.lock(lock, options);
    const program = node(t, unix, [name], cwd);
    await queued(competitor, lock, 1);
    await held.release();
    assert.match(await program.line(), printed[name]);
    assert.equal(await program.status, 0);
  }
});

test("the first example stops at a kick, in a step of an hour", async (t) => {
  const { server, unix } = await daemon(t);
  writeFileSync(join(cwd, "slow.mjs"), example("nightly.mjs").replace("sleep(100,", "sleep(3_600_000,"));
  const program = node(t, server, ["slow.mjs"], cwd);
  assert.match(await program.line(), /part 1/);
  await output(join(PROGRAMS, "distrilock"), "--server", unix, "kick", "nightly", "--reason", "maintenance");
  await assert.rejects(program.line(), /status 1: .*RevokedError.*maintenance/s);
});

test("a leader is kicked, and the next one takes over", async (t) => {
  const { a, server, unix } = await daemon(t);
  const first = node(t, server, ["leader.mjs"], cwd);
  assert.match(await first.line(), /^leading/);
  const second = node(t, server, ["leader.mjs"], cwd);
  await queued(a, "leader", 1);
  await output(join(PROGRAMS, "distrilock"), "--server", unix, "kick", "leader", "--reason", "maintenance");
  assert.match(await first.line(), /^no longer leading.*maintenance/);
  assert.equal(await first.status, 1);
  assert.match(await second.line(), /^leading/);
});

const [daily = "", leader = "", fixture = "", ...unknown] = blocks("../../docs/clients/services.md");

test("under node-cron, one of two hosts runs the daily job", async (t) => {
  assert.deepEqual(unknown, []);
  const { server } = await daemon(t);
  const told =
    'for (const task of cron.getTasks().values()) task.on("execution:finished", () => console.log("fired"));';
  write("daily.mjs", daily.replace("0 3 * * *", "* * * * * *") + told);
  const reports: string[] = [];
  for (const host of [node(t, server, ["daily.mjs"], cwd), node(t, server, ["daily.mjs"], cwd)]) {
    for (let fired = 0; fired < 2;) {
      const line = await host.line();
      if (line === "fired") fired++;
      else if (line.startsWith("report for 2")) reports.push(line);
    }
  }
  // Midnight may have passed.
  assert(reports.length > 0 && new Set(reports).size === reports.length, reports.join());
});

test("under node-cron, a leader waits for its lock, and again after a kick", async (t) => {
  const { a, server, unix } = await daemon(t);
  write("scheduler.mjs", leader);
  const held = await a.lock("scheduler");
  const program = node(t, server, ["scheduler.mjs"], cwd);
  await queued(a, "scheduler", 1);
  await held.release();
  assert.equal(await program.line(), "polling");
  const following = a.lock("scheduler");
  await queued(a, "scheduler", 1);
  await output(join(PROGRAMS, "distrilock"), "--server", unix, "kick", "scheduler", "--reason", "maintenance");
  await using _held = await following;
  await queued(a, "scheduler", 1);
});

test("under node-cron, a leader ends when the signal of its options aborts", async (t) => {
  const { server } = await daemon(t);
  const stop = 'const stop = new AbortController(); process.on("SIGTERM", () => stop.abort());';
  write("stopped.mjs", stop + leader.replace('lead("scheduler", ', 'lead("scheduler", { signal: stop.signal }, '));
  const program = node(t, server, ["stopped.mjs"], cwd);
  assert.equal(await program.line(), "polling");
  program.child.kill("SIGTERM");
  assert.notEqual(await program.status, null);
});

test("the manual's fixture starts a daemon", async (t) => {
  write("fixture.test.mjs", fixture);
  const env = { PATH: `${PROGRAMS}:${process.env.PATH}`, XDG_CONFIG_HOME: cwd };
  const suite = start(t, process.execPath, ["--test-reporter=tap", "fixture.test.mjs"], { cwd, env });
  while (!/^(not )?ok /.test(await suite.line()));
  assert.equal(await suite.status, 0);
});
