// A wait for a lock of the `distrilock run` around this program cannot end, since the run waits for
// the program. This module finds that out if the run or the daemon does not know jobs.
//
// Processes that a run does not wait for inherit its environment too, and another daemon may have
// another lock of that name, so the daemon has to confirm who holds the lock.

import { after, monotonic, type Timer } from "./clock.js";
import type { Connection } from "./connection.js";
import type { DeadlockError } from "./errors.js";
import { jobDeadlock, type OuterRuns } from "./job.js";
import type { Message } from "./message.js";
import type { AcquireParams, Wanted } from "./params.js";
import { type Party, type Peeked, view } from "./views.js";

/** A free lock is granted within this time, so deadlock detection starts only afterwards. */
const GRANTED_WITHIN_MS = 50;
const ASK_INTERVAL_MS = 500;
/** The other daemons of a lock directory show their locks within half of this time. */
const SHOWN_WITHIN_MS = 8000;

function conflictsWith({ shared, slots, pool, take = 1 }: Wanted, holders: Party[]): boolean {
  // Only the daemon knows what else a pool has.
  if (pool) return holders.some(({ mode, taken }) => mode !== "slots" || taken?.length);
  const taken = holders.reduce((sum, holder) => sum + (holder.taken?.length ?? 0), 0);
  if (slots && taken > 0) return taken + take > slots;
  return holders.some(({ mode }) => !(shared && mode === "shared"));
}

/** Calls `refuse` once it is certain that a wait cannot end. The result stops watching. */
export function watchOuterRuns(
  connection: Connection,
  params: AcquireParams,
  runs: OuterRuns,
  refuse: (why: DeadlockError) => void,
): () => void {
  const suspects = params.wanted.filter(({ name }) => runs.names.includes(name));
  const until = monotonic() + SHOWN_WITHIN_MS;
  let timer: Timer | undefined;
  let isStopped = false;
  const isHeld = async (wanted: Wanted) => {
    const request = { op: "peek", lock: wanted.name, all: true };
    const reply = await connection.call<Message>((session, outcome) => session.ask(request, outcome));
    const own = view<Peeked>(reply).holders.filter((holder) => runs.include(wanted.name, holder));
    return conflictsWith(wanted, own);
  };
  const poll = async (before?: string) => {
    // If the daemon does not say who holds a lock, nothing is certain, and the wait goes on.
    const held = await Promise.all(suspects.map((wanted) => isHeld(wanted).catch(() => false)));
    const name = suspects[held.indexOf(true)]?.name;
    if (isStopped) return;
    // The run may be about to release its lock (`run --close`), so it has to be seen twice.
    if (name && name === before) {
      const text = `the distrilock run around this program holds the lock ${name}, and waits for this program to end`;
      refuse(jobDeadlock(`${text}; acquire it only once, here or there`, name));
    } else if (name || monotonic() < until) timer = after(ASK_INTERVAL_MS, () => poll(name));
  };
  if (suspects.length > 0) timer = after(GRANTED_WITHIN_MS, () => poll());
  return () => {
    isStopped = true;
    timer?.cancel();
  };
}
