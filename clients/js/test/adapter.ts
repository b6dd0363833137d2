// The adapter for clients/conformance.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
// This is also run with earlier releases, so what they lack is not imported by name.
import * as library from "../dist/node/index.js";
import {
  BusyError,
  type Client,
  connect,
  lock as connectAndLock,
  type History,
  IncompleteHistoryError,
  type Lock,
  type LockOptions,
  LostError,
  nameOfText,
  RefusedError,
  run,
  shownName,
} from "../dist/node/index.js";

interface Command extends LockOptions, Pick<library.OnceOptions, "per" | "zone" | "success" | "join"> {
  do: keyof typeof commands | "cancel" | "exit";
  server: string;
  token?: string;
  timeout_ms?: number;
  lock?: string;
  locks: string[];
  mode?: string;
  wait_ms?: number | null;
  priorities: number[];
  sequences?: number[];
  resources?: string[];
  no_wait?: string[];
  text: string;
  member: string;
  reason: string;
  age_ms: number;
  summary: boolean;
  by_member?: boolean;
  changes?: boolean;
  names: string[];
  status: number;
  id: number;
  block?: boolean;
  watch?: "poll" | "listen";
  key?: string;
  blind?: boolean;
  every_ms?: number;
  lingers?: boolean;
  fails?: boolean;
}

const CAN =
  "cancel close exit fence job limit many names priority queue replace roles run sequence several shared slots " +
  "spawn tasks token verify watch history pool settings pipeline cycles detached changes pieces report select nest " +
  "overdue once lead localtime";

let client: Client;
let held: Lock;
let many: Lock[] = [];
const tasks: Promise<unknown>[] = [];
const order: number[] = [];
let waiting = new AbortController();

const say = (message: object) => console.log(JSON.stringify(message).replace(/"fence":"(\d+)"/, '"fence":$1'));

const locksOf = ({ events, summaries, changes = [] }: History) =>
  [...events, ...summaries, ...changes].map(({ lock }) => lock);

/** A lock of the command `enter`. Work that takes no arguments does not have its lock. */
interface Entered {
  lock: Lock | undefined;
  leave(): Promise<unknown>;
}

const entered = new Map<number, Entered>();

async function hold({ lock: name = "", server, mode, slots, wait_ms = 0, block, watch }: Command): Promise<Entered> {
  const options = { shared: mode === "shared", slots, waitMs: wait_ms ?? Infinity };
  if (!block) {
    const lock = await (server ? connectAndLock(name, { ...options, server }) : client.lock(name, options));
    return { lock, leave: () => lock.release() };
  }
  return new Promise((resolve, reject) => {
    const begin = (lock?: Lock) =>
      new Promise<void>((end) => {
        const leave = () => {
          end();
          return running;
        };
        resolve({ lock, leave });
      });
    const work = watch ? (_: AbortSignal, lock: Lock) => begin(lock) : () => begin();
    const running: Promise<void> = server ? run(name, { ...options, server }, work) : client.run(name, options, work);
    running.catch(reject);
  });
}

const WORK_ERROR = new Error("the function has failed");
let finish = (_fails?: boolean) => {};

/** The function of the commands `once` and `lead`. */
const workOf =
  ({ lingers }: Command) =>
  (signal: AbortSignal, _lock: Lock, key?: string) =>
    new Promise<void>((resolve, reject) => {
      finish = (fails) => (fails ? reject(WORK_ERROR) : resolve());
      signal.addEventListener("abort", () => {
        say({ event: "lost" });
        if (!lingers) resolve();
      });
      say({ result: "working", key });
    });

const workBlindly = () =>
  new Promise<void>((resolve) => {
    finish = () => resolve();
    say({ result: "working" });
  });

const commands = {
  async once(command: Command): Promise<void> {
    const { server, locks, per, zone, success, join, key: forKey, every_ms: everyMs, wait_ms } = command;
    const job = { per, zone, success, join, forKey, everyMs, waitMs: wait_ms ?? undefined };
    const options = { ...job, server, connectTimeoutMs: 30_000, signal: waiting.signal };
    const { ran } = await library.once(locks, options, command.blind ? workBlindly : workOf(command));
    say({ result: ran ? "done" : "skipped" });
  },
  async interrupt(): Promise<void> {
    waiting.abort();
    say({ result: "interrupted" });
  },
  async lead(command: Command): Promise<void> {
    await library.lead(command.lock ?? "", { server: command.server, connectTimeoutMs: 30_000 }, workOf(command));
    say({ result: "done" });
  },
  async finish({ fails }: Command): Promise<void> {
    finish(fails);
  },
  async connect({ server, token, timeout_ms }: Command): Promise<void> {
    client = await connect({ server, token, connectTimeoutMs: timeout_ms });
    say({ result: "connected" });
  },
  async acquire(command: Command): Promise<void> {
    const {
      lock,
      locks,
      mode,
      wait_ms = 0,
      slots,
      take,
      fence,
      priority,
      replace,
      sequence,
      resources,
      no_wait,
    } = command;
    const withRole = (name: string) => ({ name, resource: resources?.includes(name), noWait: no_wait?.includes(name) });
    const all = lock ? [lock] : locks;
    const [isPool, { where, kinds }] = [mode === "pool", command];
    const withPool = (name: string) => (name === all.at(-1) ? { name, pool: true, take, where, kinds } : { name });
    const names = isPool ? all.map(withPool) : (lock ?? (resources || no_wait ? locks.map(withRole) : locks));
    waiting = new AbortController();
    const options = { shared: mode === "shared", waitMs: wait_ms ?? Infinity, slots, take, fence, priority, replace };
    const forLock = { ...options, sequence, signal: waiting.signal };
    const { server, token, timeout_ms: connectTimeoutMs } = command;
    held = await (command.do === "acquire"
      ? client.lock(names, forLock)
      : connectAndLock(names, { ...forLock, server, token, connectTimeoutMs }));
    say({
      result: "held",
      slots: held.slots,
      fence: held.fence?.toString(),
      members: held.members,
      ranges: held.ranges,
    });
    const { signal } = held;
    if (signal.aborted) say({ event: "lost" });
    else signal.addEventListener("abort", () => say({ event: "lost" }));
  },
  connect_and_acquire: (command: Command): Promise<void> => commands.acquire(command),
  async enter(command: Command): Promise<void> {
    const [each, { id, watch }] = [await hold(command), command];
    entered.set(id, each);
    if (watch === "listen") each.lock?.signal.addEventListener("abort", () => say({ event: "lost", id }));
    say({ result: "held", slots: each.lock?.slots });
  },
  async look({ id }: Command): Promise<void> {
    entered.get(id)?.lock?.check();
    say({ result: "held" });
  },
  async leave({ id }: Command): Promise<void> {
    await entered.get(id)?.leave();
    say({ result: "released" });
  },
  async release() {
    await held.release();
    say({ result: "released" });
  },
  async close() {
    await client.close();
    say({ result: "closed" });
  },
  async check() {
    held.check();
    say({ result: "held" });
  },
  async verify() {
    await held.verify();
    say({ result: "held" });
  },
  async acquire_each({ locks }: Command): Promise<void> {
    many = await Promise.all(locks.map((name) => client.lock(name, { waitMs: 0 })));
    say({ result: "held" });
  },
  async check_each() {
    say({ result: "checked", lost: many.flatMap((each) => (each.lost ? each.names : [])) });
  },
  async release_each() {
    await Promise.all(
      many.map((each) => each.release().catch((error) => error instanceof LostError || Promise.reject(error))),
    );
    say({ result: "released" });
  },
  async start_tasks({ server, lock = "", priorities, sequences }: Command): Promise<void> {
    for (const [each, priority] of priorities.entries()) {
      const [index, options] = [tasks.length, { priority, sequence: sequences?.[each] }];
      const work = () => order.push(index);
      const task = server ? run(lock, { server, ...options }, work) : client.run(lock, options, work);
      task.catch(() => {}); // `join_tasks` reports it.
      tasks.push(task);
    }
    say({ result: "started" });
  },
  async join_tasks() {
    await Promise.all(tasks);
    say({ result: "joined", order });
  },
  async watch({ lock }: Command): Promise<void> {
    for await (const { locks } of client.watch()) if (locks.some((each) => each.lock === lock)) break;
    say({ result: "seen" });
  },
  async name_of_text({ text }: Command): Promise<void> {
    say({ result: "text", text: nameOfText(text) });
  },
  async shown_name({ text }: Command): Promise<void> {
    say({ result: "text", text: shownName(text) });
  },
  async settings() {
    const all = await client.settings();
    const members = all.flatMap((each) => [
      ...each.members.map(({ name }) => name),
      ...each.pauses.map(({ member }) => member),
    ]);
    say({ result: "listed", names: all.map(({ name }) => name), members });
  },
  async set_members({ locks, names }: Command): Promise<void> {
    const members = names.map((name) => ({ name }));
    await Promise.all(locks.map((name) => client.configure({ do: "set", name, members })));
    say({ result: "configured" });
  },
  async report({ status }: Command): Promise<void> {
    await held.report(status);
    say({ result: "reported" });
  },
  async pause({ lock = "", member, reason }: Command): Promise<void> {
    const { unconfirmed } = await client.configure({ do: "pause", name: lock, member, reason });
    say({ result: "configured", unconfirmed: unconfirmed.map(({ node }) => node) });
  },
  async history({ age_ms, summary, by_member, changes }: Command): Promise<void> {
    const history = await client.history({ ageMs: age_ms, summary, byMember: by_member, changes });
    const members = (history.changes ?? history.summaries).map(({ member }) => member);
    say({ result: "listed", names: locksOf(history), members });
  },
  async spawn() {
    say({ result: "spawned", pid: spawn("sleep", ["60"], { stdio: "ignore" }).pid });
  },
};

function failed(error: unknown): void {
  // The model of scheduled jobs takes each line on stderr for a message of the library.
  if (error !== WORK_ERROR) console.error(error);
  if (error === waiting.signal.reason) say({ result: "cancelled" });
  else if (error === WORK_ERROR) say({ result: "work_failed" });
  else if (error instanceof IncompleteHistoryError) say({ result: "incomplete", names: locksOf(error.history) });
  else if (error instanceof RefusedError) {
    say({
      result: "refused",
      error: error.code,
      why: error.message,
      paused: error instanceof BusyError && error.paused,
    });
  } else say({ result: error instanceof LostError ? "lost" : "failed" });
}

say({ can: CAN.split(" ") });
createInterface(process.stdin).on("line", (line) => {
  const command: Command = JSON.parse(line);
  if (command.do === "cancel") waiting.abort();
  else if (command.do === "exit") process.stdin.destroy();
  else commands[command.do](command).catch(failed);
});
