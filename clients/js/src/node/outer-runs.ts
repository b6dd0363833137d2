// The `distrilock run`s around this process, as their variables describe them.

import { readFileSync, readlinkSync } from "node:fs";
import type { OuterRuns } from "../job.js";
import type { Variables } from "./config.js";
import { orNothing } from "./files.js";

/** No process has more ancestors than that. */
const ANCESTORS_MAX = 4096;
/** The daemon takes this many keys. */
const KEYS_MAX = 32;
const SIGINT_MASK = 2n;

export function outerRuns(env: Variables): OuterRuns | undefined {
  if (!env.DISTRILOCK_OUTER && !env.DISTRILOCK_HELD && !env.DISTRILOCK_JOB) return undefined;
  // Each of the runs further out is NAMES/SESSION/WITNESS.
  const texts = (env.DISTRILOCK_OUTER ?? "").split(" ").filter(Boolean);
  const parts: (string | undefined)[][] = texts.map((text) => text.split("/"));
  if (env.DISTRILOCK_HELD === "1") parts.push([env.DISTRILOCK_LOCK, env.DISTRILOCK_SESSION]);
  const runs = parts.map(([names = "", session]) => ({ names: names.split(","), session }));
  const entries = (env.DISTRILOCK_JOB ?? "").split(/\s+/).filter(Boolean);
  if (runs.length === 0 && entries.length === 0) return undefined;
  return {
    keys: () => keysOf(entries),
    allHaveKeys: entries.length >= runs.length,
    names: runs.flatMap(({ names }) => names),
    include: (name, { session, pid }) =>
      runs.some((run) => run.session === session && run.names.includes(name)) &&
      ancestry().some((each) => each.pid === pid),
  };
}

/** A process. Without /proc, only its id is known. */
interface Process {
  pid: number;
  parent?: number;
  group?: number;
  session?: number;
  ignoresInterrupt?: boolean;
}

/**
 * The keys of the runs that wait for this process, and then once more those of the runs whose
 * command it is. Processes that a run does not wait for inherit the variable too.
 */
function keysOf(entries: string[]): string[] {
  const line = entries.length > 0 ? ancestry() : [];
  const waiting: string[] = [];
  const aroundCommand: string[] = [];
  for (const entry of entries) {
    const [, key, pid] = /^([0-9a-f]{32}):(\d{1,10})(:|$)/.exec(entry) ?? [];
    const depth = line.findIndex((each) => each.pid === Number(pid));
    const closes = entry.split(":").includes("close");
    if (!key || depth < 0 || (closes && !isInForeground(line.slice(0, depth)))) continue;
    waiting.push(key);
    // A `run -F` has become its command, and a `run --close` is its parent.
    const depthOfRun = closes ? 1 : 0;
    if (depth === depthOfRun && !entry.includes(":run=")) aroundCommand.push(key);
  }
  return [...waiting, ...aroundCommand].slice(0, KEYS_MAX);
}

/**
 * Whether the command of a `run --close` waits for the first of these processes, which lead up to
 * the run. A shell makes its background commands ignore SIGINT, and a daemon starts a session.
 */
function isInForeground(below: Process[]): boolean {
  return below.every((child, index) => {
    const parent = below[index + 1];
    if (!parent) return child.group === child.pid;
    return child.session === parent.session && (!child.ignoresInterrupt || parent.ignoresInterrupt);
  });
}

/** This process, which the run has become under `run -F`, and those above it. */
function ancestry(): Process[] {
  // There may be no /proc, or that of another PID namespace (pid_namespaces(7)).
  const hasProc = orNothing(() => readlinkSync("/proc/self")) === String(process.pid);
  if (!hasProc) return [process.pid, process.ppid].filter(Boolean).map((pid) => ({ pid }));
  const line: Process[] = [];
  for (let pid = process.pid; pid > 0 && line.length < ANCESTORS_MAX; pid = line.at(-1)?.parent ?? 0) {
    line.push(processOf(pid));
  }
  return line;
}

function processOf(pid: number): Process {
  const stat = orNothing(() => readFileSync(`/proc/${pid}/stat`, "latin1"));
  if (!stat) return { pid };
  // The name of the process can contain anything (proc_pid_stat(5)).
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const [, parent, group, session] = fields.slice(0, 4).map(Number);
  return { pid, parent, group, session, ignoresInterrupt: (BigInt(fields[30] ?? 0) & SIGINT_MASK) !== 0n };
}
