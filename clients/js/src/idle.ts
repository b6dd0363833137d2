// Connections that hold nothing, kept for the next call of the package's `lock` or `run`.
// Up to 64 stay idle. Reuse halves a call's CPU time on loopback. A loop of locks would otherwise
// also pay for a TCP or TLS handshake in each turn, and leave a port in TIME_WAIT.

import { after } from "./clock.js";
import type { Opened } from "./route.js";

const IDLE_MAX = 64;
/**
 * A connection takes new calls for this long after it was opened. That bounds how long an earlier
 * choice of the server, a withdrawn credential, or a session id that somebody has read can matter.
 */
const REUSE_MS = 2000;

/** A connection, and the number of locks that are held on it. */
export interface Pooled {
  readonly opened: Opened;
  /** Calls with the same key would open the same kind of connection. */
  readonly key: string;
  holders: number;
  /** Until when it takes new calls, on its own clock. */
  reusableUntil: number;
  /** The pool that has used it last. */
  owner: object | undefined;
}

/** The one that was used last comes last. */
const idle: Pooled[] = [];

export function newPooled(opened: Opened, key: string): Pooled {
  const { connection } = opened;
  const pooled = { opened, key, holders: 0, reusableUntil: connection.step() + REUSE_MS, owner: undefined };
  const retire = () => {
    timer.cancel();
    pooled.reusableUntil = -Infinity;
    dropIdle((each) => each === pooled);
  };
  const timer = after(REUSE_MS, retire).unref();
  connection.onEnded.add(retire);
  return pooled;
}

/** Keeps a connection if it is as good as a new one, and otherwise closes it. */
export function keepIdle(pooled: Pooled): void {
  const { connection } = pooled.opened;
  if (!connection.session.isClean || pooled.reusableUntil === -Infinity) connection.drop();
  else if (idle.push(pooled) > IDLE_MAX) idle.shift()?.opened.connection.drop();
}

export function takeIdle(fits: (pooled: Pooled) => boolean): Pooled | undefined {
  for (let pooled = remove(fits); pooled; pooled = remove(fits)) {
    const { connection } = pooled.opened;
    if (connection.step() < pooled.reusableUntil && connection.session.isClean) return pooled;
    connection.drop();
  }
  return undefined;
}

/** Closes the idle connections that fit, except for this many. */
export function dropIdle(fits: (pooled: Pooled) => boolean, kept = 0): void {
  if (!idle.some(fits)) return;
  for (const pooled of idle.filter(fits).slice(kept)) remove((each) => each === pooled)?.opened.connection.drop();
}

function remove(fits: (pooled: Pooled) => boolean): Pooled | undefined {
  for (let index = idle.length - 1; index >= 0; index--) {
    if (fits(idle[index] as Pooled)) return index === idle.length - 1 ? idle.pop() : idle.splice(index, 1)[0];
  }
  return undefined;
}
