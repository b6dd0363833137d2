// Pools, settings and the history, with the real daemon.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import {
  type Change,
  connect,
  IncompleteHistoryError,
  type Labels,
  lock,
  run,
  WrongHostError,
} from "../dist/node/index.js";
import { daemon, eventually, queued } from "./support.js";

const [RPI4, X86] = [{ board_type: "rpi4" }, { board_type: "x86" }];
const RIG1 = { name: "rig1", labels: { ...RPI4, tty: "/dev/ttyUSB0" } };
const RIG2 = { name: "rig2", labels: X86 };

async function withPools(t: TestContext) {
  const { unix: server, b } = await daemon(t);
  const a = await connect(server);
  const done = await a.configure(
    { do: "set", name: "rig", members: [RIG1, RIG2] },
    { do: "set", name: "licence", size: 4 },
  );
  assert.deepEqual([done.changed, done.unconfirmed], [2, []]);
  return { a, b, server };
}

test("a grant has its members and slots", async (t) => {
  const { a, b } = await withPools(t);
  const held = await a.lock([
    "job",
    { name: "rig", pool: true, where: RPI4 },
    { name: "licence", pool: true, take: 3 },
  ]);
  assert.deepEqual([held.members, held.locks[2]?.ranges], [[RIG1], [[0, 3]]]);
  const { pool, holders } = await b.peek("licence");
  assert.deepEqual([pool, holders[0]?.mode], [{ size: 4, inUse: 3 }, "slots"]);
  assert.equal(await b.tryLock("licence", { pool: true, take: 2 }), null);
  await assert.rejects(b.lock("licence", { pool: true, take: 5 }), { code: "mismatch" });
});

test("a call for a pool does not wait for its own caller", async (t) => {
  const { a, server } = await withPools(t);
  const pool = { server, pool: true };
  const take = (more = {}) => run("rig", { ...pool, ...more }, (_, held) => held.members[0]?.name);
  await run("rig", { server, shared: true }, async () => {
    await assert.rejects(take(), { code: "deadlock", lock: "rig" });
    await assert.rejects(lock(["job", { name: "rig", pool: true }], { server }), { code: "deadlock" });
    await assert.rejects(take({ waitMs: 20 }), { code: "timeout" });
    assert.equal(await take({ server: (await withPools(t)).server }), "rig1");
  });
  await run("rig", { ...pool, members: ["rig1"] }, async () => {
    await assert.rejects(take({ members: ["rig1"] }), { code: "deadlock" });
    await assert.rejects(take({ kinds: [{}, { members: ["rig1"] }] }), { code: "deadlock" });
    assert.equal(await take({ members: ["rig1", "rig2"] }), "rig2");
  });
  const shared = await lock("rig", { server, shared: true });
  await assert.rejects(take(), { code: "mismatch" });
  await shared.release();

  // Another task waits for its turn.
  for (const mode of [{ shared: true }, { pool: true, members: ["rig1"] }]) {
    await new Promise<void>((holding) => {
      void run("rig", { server, ...mode }, () => {
        holding();
        return queued(a, "rig", 1);
      });
    });
    assert.equal(await take({ members: ["rig1"] }), "rig1");
  }
});

test("a call for a busy member holds up no other", async (t) => {
  const { a, server } = await withPools(t);
  const rig = (where: Labels) => lock("rig", { server, pool: true, where });
  const first = await rig(RPI4);
  const waiter = rig(RPI4);
  await queued(a, "rig", 1);
  const detail = (await a.list())[0]?.details?.find(({ why }) => why);
  assert.deepEqual(detail?.where, RPI4);
  assert.deepEqual((await rig(X86)).members, [RIG2]);
  await first.release();
  assert.deepEqual((await waiter).members, [RIG1]);
});

test("a pause and another host are told from a holder", async (t) => {
  const { a, b, server } = await withPools(t);
  const untilUnixMs = Date.now() + 3_600_000;
  await a.configure({ do: "pause", name: "deploy.*", reason: "freeze", untilUnixMs });
  assert.equal((await a.peek("deploy.web")).pause?.untilUnixMs, untilUnixMs);
  const tries = [1, 2].map(() => lock("deploy.web", { server, waitMs: 0 }));
  await Promise.all(tries.map((each) => assert.rejects(each, { code: "busy", paused: true, message: /freeze/ })));
  await assert.rejects(a.lock("deploy.web", { waitMs: 50 }), { code: "timeout", paused: true });
  await a.configure({ do: "resume", name: "deploy.*" }, { do: "set", name: "backup", hosts: ["elsewhere.invalid"] });
  await a.lock("deploy.web");
  await assert.rejects(b.lock("deploy.web", { waitMs: 0 }), { code: "busy", paused: false });
  await assert.rejects(a.lock("backup"), WrongHostError);
});

test("settings are read in pages, and removed", async (t) => {
  const { a } = await withPools(t);
  const changes = Array.from(
    { length: 450 },
    (_, n): Change => ({ do: "set", name: `${n}-${"x".repeat(200)}`, size: 1 }),
  );
  await assert.rejects(a.configure(...changes), { code: "limit" });
  await a.configure(...changes.slice(0, 225), { do: "remove", name: "licence" });
  await a.configure(...changes.slice(225), { do: "remove", name: "rig", members: ["rig1"] });
  assert.equal((await a.settings()).length, 451);
  assert.deepEqual(await a.settings("rig"), [{ name: "rig", members: [RIG2], hosts: [], pauses: [] }]);
  await a.configure({ do: "clear" });
  assert.deepEqual(await a.settings(), []);
});

test("the history has a hold, and is incomplete for a period that begins before it", async (t) => {
  const { a } = await withPools(t);
  await a.lock("rig", { pool: true, where: X86 });
  await eventually(async () => (await a.history({ name: "rig" })).events[0]?.members?.[0] === "rig2");
  const hasTheRest = (error: unknown) =>
    error instanceof IncompleteHistoryError && error.history.summaries[0]?.runs === 1;
  await assert.rejects(a.history({ ageMs: 86_400_000, summary: true }), hasTheRest);
});

test("members are chosen by name and kind, and a call for a busy name holds up no other", async (t) => {
  const { a, server } = await withPools(t);
  const phone = { name: "lab/Pixel 7", labels: { "plc:S7": "true" } };
  await a.configure({ do: "set", name: "rig", members: [phone] });
  const kinds = [{ except: ["rig1"] }, { where: phone.labels }];
  const held = await a.lock([
    { name: "rig", pool: true, kinds },
    { name: "licence", pool: true },
  ]);
  assert.deepEqual(held.members, [RIG2, phone]);
  const rig = (...members: string[]) => lock("rig", { server, pool: true, members, waitMs: 60_000 });
  const waiter = rig("rig2");
  await queued(a, "rig", 1);
  assert.deepEqual((await rig("rig2", "rig1")).members, [RIG1]);
  await held.release();
  assert.deepEqual((await waiter).members, [RIG2]);
});

test("a failed member is paused, and then reserved", async (t) => {
  const { a } = await withPools(t);
  await a.configure({ do: "policy", name: "rig", fixedOrder: true, pauseAfter: 1 });
  await a.run("rig", { pool: true, where: RPI4 }, (_, held) => held.report(3));
  const [rig] = await a.settings("rig");
  assert.deepEqual([rig?.fixedOrder, rig?.pauseAfter, rig?.pauses[0]?.member], [true, 1, "rig1"]);
  await a.configure(
    { do: "resume", name: "rig", member: "rig1" },
    { do: "reserve", name: "rig", member: "rig1", reason: "repair" },
    { do: "reserve", name: "rig", member: "rig2", reason: "demo", allow: ["token:sales"] },
  );
  await a.run("rig", { pool: true, where: RPI4, waitMs: 0 }, () => {});
  await assert.rejects(a.lock("rig", { pool: true, where: X86, waitMs: 0 }), { code: "busy" });
  await eventually(async () => {
    const [row] = (await a.history({ name: "rig", byMember: true })).summaries;
    const { changes = [] } = await a.history({ changes: true });
    return row?.member === "rig1" && row.failed === 1 && changes.some(({ allow }) => allow?.[0] === "token:sales");
  });
});

test("a pool has ten thousand members", async (t) => {
  const { a } = await withPools(t);
  const members = Array.from({ length: 10_000 }, (_, n) => ({
    name: `phone${10_000 + n}`,
    labels: { serial: `${n}` },
  }));
  await a.configure({ do: "set", name: "phone", members });
  assert.deepEqual(
    (await a.settings()).map((each) => each.members),
    [[], members, [RIG1, RIG2]],
  );
  await a.configure({ do: "remove", name: "phone", members: members.slice(1).map(({ name }) => name) });
  assert.deepEqual((await a.settings("phone"))[0]?.members, members.slice(0, 1));
});

test("options that would ask for something else than was meant are not sent", async (t) => {
  const { a } = await withPools(t);
  const wrong = [
    { where: RPI4 },
    { members: ["rig1"] },
    { pool: true, members: [] },
    { pool: true, except: ["rig1,rig2"] },
    { pool: true, kinds: [{}], take: 2 },
    { pool: true, kinds: [RPI4] },
    { pool: true, shared: true },
    { pool: true, where: new Map() },
    { pool: true, where: { ram: 8 } },
  ];
  for (const options of wrong) await assert.rejects(a.lock("rig", options as object), TypeError);
  for (const change of [
    { do: "remove", name: "rig", members: [] },
    { do: "pause", name: "rig", until: 1 },
    { do: "stop" },
  ]) {
    await assert.rejects(a.configure(change as Change), TypeError);
  }
  assert.equal((await a.settings()).length, 2);
});
