// What a client does when the daemon refuses a wait as a deadlock. The daemon takes a session for
// one thread of work, so it also sees cycles among unrelated tasks. Those end by themselves, so the
// call asks again, and only a cycle that lasts is reported, if the caller may be its holder.

import { acquire, isCycle, type WaitContext } from "./acquire.js";
import { after, monotonic, type Timer } from "./clock.js";
import type { Connection } from "./connection.js";
import type { Grant } from "./grant.js";
import type { Lock } from "./lock.js";
import type { Message } from "./message.js";
import { onAbort } from "./options.js";
import { AcquireParams, type LockOptions } from "./params.js";

/** A cycle that lasts this long is reported, unless its holders are known to go on. */
const CYCLE_MS_MAX = 10_000;
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 500;

const namesOf = (grants: readonly Grant[]) => grants.flatMap(({ claim }) => [...claim.names]);

/** Whether somebody waits for one of these locks, or the daemon does not say. */
async function isWaitedFor(connection: Connection, names: readonly string[]): Promise<boolean> {
  // A daemon that knows jobs also finds cycles across daemons.
  const all = connection.hasJobs || undefined;
  for (const lock of names) {
    const asked = connection.call<Message>((session, outcome) => session.ask({ op: "peek", lock, all }, outcome));
    const reply = await asked.catch(() => undefined);
    if (!reply || reply.waiters || reply.waiters_elsewhere) return true;
  }
  return false;
}

/** Goes on after the first refusal. The caller is known to work under the locks `enclosing`. */
export async function outwaitCycle(
  connection: Connection,
  { names, wanted }: AcquireParams,
  options: LockOptions,
  context: WaitContext,
  { refusal, enclosing }: { refusal: unknown; enclosing: readonly Grant[] },
): Promise<Lock> {
  const { session } = connection;
  const { limit } = context;

  /** Pauses, unless somebody waits for one of these locks. Whatever ends a wait ends the pause. */
  async function pause(ms: number, suspects: readonly string[]): Promise<void> {
    const why = session.acquireError(names);
    if (why) throw why;
    let interrupt = (_why: unknown) => {};
    const interrupted = new Promise<never>((_, reject) => {
      interrupt = reject;
    });
    const ended = () => interrupt(session.ended);
    const stops = [onAbort(options.signal, interrupt), limit.watch(connection, names[0], interrupt)];
    let timer: Timer | undefined;
    connection.onEnded.add(ended);
    for (const name of names) session.reserved.add(name);
    try {
      if (await Promise.race([interrupted, isWaitedFor(connection, suspects)])) {
        throw session.acquireError([]) ?? refusal;
      }
      if (limit.leftMs === 0) throw limit.timeout(session.server, names[0]);
      const over = new Promise<void>((resolve) => {
        timer = after(Math.ceil(Math.min(ms, limit.leftMs)), resolve);
      });
      await Promise.race([interrupted, over]);
    } finally {
      timer?.cancel();
      for (const stop of stops) stop();
      connection.onEnded.delete(ended);
      for (const name of names) session.reserved.delete(name);
    }
  }

  // The caller cannot hold what is granted later, since it waits here. Nor does it hold the locks
  // of other work of `run`, which goes on.
  const grants = [...session.held].filter((grant) => !grant.hasKnownHolder);
  const began = monotonic();
  let suspects = namesOf(enclosing);
  for (let pauseMs = PAUSE_MS_MIN; ; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
    await pause(pauseMs, suspects);
    const waitMs = Math.max(limit.leftMs, limit.minimumMs, 1);
    try {
      return await acquire(connection, new AcquireParams(wanted, { ...options, waitMs }, 0), options, context);
    } catch (error) {
      if (!isCycle(error)) throw error;
      refusal = error;
    }
    suspects = [];
    if (monotonic() - began >= CYCLE_MS_MAX) {
      const lasting = [...grants, ...enclosing].filter((grant) => session.held.has(grant));
      suspects = namesOf(lasting);
    }
  }
}
