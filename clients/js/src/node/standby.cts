// The part of the thread that stands in for a blocked program on the sockets of direct.ts. It sends
// heartbeats, and reports what it sent and received, and when. It runs from a string, so it can
// import only Node's modules. In Node, all threads have the same `performance.now()`.

import { readSync, writeSync } from "node:fs";
import { type MessagePort, parentPort } from "node:worker_threads";

/** A number in shared memory. */
export type Cell = Float64Array & { 0: number };

/**
 * What both threads know of a socket. The mutex guards the cells and every use of the descriptor.
 */
export interface Shared {
  mutex: Int32Array;
  /** -1 unless the socket is open. A closed one's number may belong to another file. */
  descriptor: Cell;
  /** The time between heartbeats, or 0 for none. */
  heartbeatMs: Cell;
  /** 1 while the thread will look at the socket again without being told to. */
  isAwake: Cell;
  /** How many bytes the thread has yet to write. Further ones have to go through it too. */
  unwritten: Cell;
  /** How many reports the thread has posted. They come before anything that is still unread. */
  reports: Cell;
  /** When the program last wrote, and when its event loop last ran. */
  sentAt: Cell;
  aliveAt: Cell;
  /** Whatever is unread has arrived after this. */
  emptyAt: Cell;
}

export interface Standby {
  /** Takes bytes to write, or null to wake the thread. */
  channel: MessagePort;
  shared: Shared;
}

export type StandbyEvent =
  | { kind: "ready" }
  /** They have arrived between `since` and `at`. No bytes mean the end of the connection. */
  | { kind: "read"; bytes: Uint8Array; since: number; at: number }
  | { kind: "pinged"; id: string; at: number }
  | { kind: "failed"; syscall: string | undefined; code: string | undefined };

/**
 * The program's own heartbeat may be this much of its interval late before the thread sends one.
 */
const GRACE = 1.25;
/** An event loop that runs shows it more often than this (`WAKE_MS` in connection.ts). */
const BLOCKED_MS = 300;
/** The socket of a blocked program is read at least this often. */
const READ_MS = 100;
/** When to try again after a full socket or a taken mutex. */
const RETRY_MS = 5;

const buffer = Buffer.alloc(262_144);

function standBy({ channel, shared }: Standby): void {
  let output = Buffer.alloc(0);
  let timer: NodeJS.Timeout | undefined;
  let [pings, pingedAt] = [0, -Infinity];
  let hasEnded = false;

  const tell = (report: StandbyEvent) => {
    shared.reports[0]++;
    channel.postMessage(report);
  };
  const attempt = (transfer: () => void) => {
    try {
      if (!hasEnded) transfer();
    } catch (error) {
      const { syscall, code } = error as NodeJS.ErrnoException;
      hasEnded = code !== "EAGAIN";
      if (hasEnded) tell({ kind: "failed", syscall, code });
    }
  };
  const read = () => {
    const since = shared.emptyAt[0];
    shared.emptyAt[0] = performance.now();
    const count = readSync(shared.descriptor[0], buffer, 0, buffer.length, null);
    hasEnded = count === 0;
    tell({ kind: "read", bytes: new Uint8Array(buffer.subarray(0, count)), since, at: performance.now() });
  };
  const write = () => {
    const count = writeSync(shared.descriptor[0], output);
    output = output.subarray(count);
    shared.unwritten[0] -= count;
  };
  const ping = () => {
    const id = `heartbeat-${++pings}`;
    pingedAt = performance.now();
    tell({ kind: "pinged", id, at: pingedAt });
    output = Buffer.from(`${JSON.stringify({ id, op: "ping" })}\n`);
    shared.unwritten[0] = output.length;
  };

  /** Does what is due, and returns how long nothing more is. */
  const serve = (): number => {
    const [everyMs, sentAt, now] = [shared.heartbeatMs[0], shared.sentAt[0], performance.now()];
    if (hasEnded || shared.descriptor[0] < 0 || (everyMs === 0 && output.length === 0)) return Infinity;
    const blockedAt = Math.min(Math.max(shared.aliveAt[0], sentAt) + BLOCKED_MS, sentAt + everyMs * GRACE);
    if (now < blockedAt && output.length === 0) return blockedAt - now;
    attempt(read);
    // Unwritten bytes may be the rest of a line, and may not have arrived here yet.
    if (shared.unwritten[0] === 0 && now >= Math.max(sentAt, pingedAt) + everyMs * GRACE) attempt(ping);
    if (output.length > 0) attempt(write);
    return output.length > 0 ? RETRY_MS : Math.min(READ_MS, everyMs / 4);
  };
  const look = () => {
    let pauseMs = RETRY_MS;
    if (Atomics.compareExchange(shared.mutex, 0, 0, 1) === 0) {
      try {
        pauseMs = serve();
        shared.isAwake[0] = Number(pauseMs < Infinity);
      } finally {
        Atomics.store(shared.mutex, 0, 0);
        Atomics.notify(shared.mutex, 0);
      }
    }
    clearTimeout(timer);
    if (pauseMs < Infinity) timer = setTimeout(look, Math.ceil(pauseMs));
  };

  channel.on("message", (bytes: Uint8Array | null) => {
    if (bytes && !hasEnded) output = Buffer.concat([output, bytes]);
    look();
  });
  channel.on("close", () => clearTimeout(timer));
  channel.postMessage({ kind: "ready" } satisfies StandbyEvent);
}

parentPort?.on("message", (order: Standby) => {
  if ("shared" in order) standBy(order);
});
