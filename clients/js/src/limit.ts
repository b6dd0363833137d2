// The limit of a wait. The daemon enforces it, so this matters when the daemon is silent. One that
// answers heartbeats is only slow, perhaps because of its file server, and has all the time it
// needs. A try is bounded only by the limits of its connection.

import { after, monotonic, type Timer } from "./clock.js";
import type { Connection } from "./connection.js";
import { type DistrilockError, LockTimeoutError } from "./errors.js";

/** Silence is counted in steps of this length, so a blocked event loop uses up only one. */
const STEP_MS = 200;
/** How long the daemon may be silent after the limit. A call has to end within 2 s of it. */
const SILENCE_MS_MAX = 1800;
/** The daemon's limit includes its work on the lock file, which is given at least this long. */
const WAIT_MS_MIN = 100;
/** A daemon that reads a request late may end its wait this much after the limit. */
const LAG_MS_MAX = 400;
/** A longer timer would fire at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export class WaitLimit {
  /** Whether `watch` has found the daemon silent. */
  foundSilence = false;
  readonly #end: number;

  constructor(readonly waitMs = Infinity) {
    this.#end = monotonic() + waitMs;
  }

  get leftMs(): number {
    return Math.max(this.#end - monotonic(), 0);
  }

  /** The shortest wait to ask the daemon for, however late it is. */
  get minimumMs(): number {
    return Math.min(this.waitMs, WAIT_MS_MIN);
  }

  /** After how long a silent daemon may be given up. */
  get silenceAllowedMs(): number {
    return this.waitMs || Infinity;
  }

  /** How long connecting may take. */
  get connectMs(): number {
    return this.silenceAllowedMs < Infinity ? this.leftMs + SILENCE_MS_MAX : Infinity;
  }

  /** Calls `over` when the limit has been over for `laterMs`. The result cancels that. */
  onOver(over: () => void, laterMs = 0): () => void {
    let timer: Timer | undefined;
    const end = Math.max(this.#end, monotonic()) + laterMs;
    // A timer may fire a little early.
    const arm = () => {
      timer = after(Math.min(Math.max(Math.ceil(end - monotonic()), 1), TIMER_MS_MAX), () =>
        monotonic() < end ? arm() : over(),
      );
    };
    if (this.silenceAllowedMs < Infinity) arm();
    return () => timer?.cancel();
  }

  /** Calls `giveUp` if the daemon is silent after the limit. The result stops watching. */
  watch(connection: Connection, name: string | undefined, giveUp: (why: DistrilockError) => void): () => void {
    if (this.silenceAllowedMs === Infinity) return () => {};
    const { session } = connection;
    /** The session's count at the previous poll. */
    let replies: number | undefined;
    let silentMs = 0;
    let timer: Timer | undefined;
    const poll = () => {
      connection.step(() => session.pingSoon());
      const hasAnswered = replies !== undefined && replies !== session.replies;
      silentMs = hasAnswered ? 0 : silentMs + STEP_MS;
      replies = session.replies;
      this.foundSilence = silentMs >= SILENCE_MS_MAX;
      if (this.foundSilence) giveUp(this.silence(session.server, name));
      else timer = after(STEP_MS, poll);
    };
    const cancel = this.onOver(poll, STEP_MS);
    return () => {
      cancel();
      timer?.cancel();
    };
  }

  /**
   * Calls `over` soon after the limit if the daemon's own count lags by much. The result cancels
   * that.
   */
  enforce(lagMs: number, over: () => void): () => void {
    return lagMs > LAG_MS_MAX ? this.onOver(over, LAG_MS_MAX) : () => {};
  }

  /** The error of a wait that has expired. */
  timeout(server: string, name: string | undefined): LockTimeoutError {
    return new LockTimeoutError(`${server}: the lock ${name} did not become free in time (timeout)`, name);
  }

  /** The error of a wait whose daemon is silent. */
  silence(server: string, name: string | undefined): DistrilockError {
    const text = `${server}: the daemon does not answer, so the lock ${name} was not acquired in time`;
    return new LockTimeoutError(text, name);
  }
}
