// A leader: work that runs whenever the program has a lock.

import type { Work } from "./acquire.js";
import { DistrilockError } from "./errors.js";
import { connectionOf, type Lock } from "./lock.js";
import type { Rules } from "./options.js";
import { LOCK_RULES, type LockOptions } from "./params.js";
import { pause } from "./pause.js";
import { warnAgain } from "./usage.js";
import { messageOf } from "./wire.js";

/** A leader connects again after a pause that doubles until it has the lock. */
const PAUSE_MS_FIRST = 1000;
const PAUSE_MS_MAX = 8000;

/** The codes of mistakes, which no further attempt would fix. */
const PERMANENT = ["bad_name", "bad_request", "denied", "deadlock", "mismatch", "too_slow"];

/** A leader waits without limit, and replaces nobody. */
export type LeadOptions = Omit<LockOptions, "waitMs" | "replace" | "sequence">;

const { waitMs: _waitMs, replace: _replace, sequence: _sequence, ...others } = LOCK_RULES;
export const LEAD_RULES: Rules<LeadOptions> = others;

/** Whether an error is no reason to give up. `held` is the released lock, if it was granted. */
function isTransient(error: unknown, held: Lock | undefined): boolean {
  // While the lock is held, any error is the work's, even the loss of another lock.
  if (held) return Boolean(held.lost ?? connectionOf(held).session.stop);
  return error instanceof DistrilockError && !PERMANENT.includes(error.code);
}

/** `serveTerm` acquires the lock, does the work under it, and settles after the release. */
export async function lead<T>(
  serveTerm: (work: Work<T>) => Promise<T>,
  work: Work<T>,
  signal: AbortSignal | undefined,
): Promise<T> {
  let pauseMs = PAUSE_MS_FIRST;
  let warned = "";
  for (;;) {
    let held: Lock | undefined;
    try {
      return await serveTerm((lost, lock) => {
        held = lock;
        pauseMs = PAUSE_MS_FIRST;
        warned = "";
        return work(lost, lock);
      });
    } catch (error) {
      if (!isTransient(error, held)) throw error;
      signal?.throwIfAborted();
      // An outage takes one warning, however long it lasts.
      if (messageOf(error) !== warned) warnAgain(`a leader waits for its lock again: ${messageOf(error)}`);
      warned = messageOf(error);
    }
    await pause(pauseMs, signal);
    signal?.throwIfAborted();
    pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX);
  }
}
