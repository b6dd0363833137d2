// How long a client relies on its locks without hearing from the daemon. The inequalities are in
// docs/internals/mechanisms.md. All times are in milliseconds.

import type { Message } from "./message.js";
import { unsigned } from "./wire.js";

/** The rates of two hosts' clocks may differ by one part in this many. */
const CLOCK_RATE = 1000;
/** A shorter silence cannot be told from a busy machine. */
export const SILENCE_MS_MIN = 100;
const HEARTBEAT_MS_MIN = 100;
/** So many heartbeats fit into the tolerated silence, and into the time that is certain. */
const HEARTBEATS = 4;
/** A lease has to leave this much for a heartbeat and a slow answer, or half of itself. */
const CERTAIN_MS_MIN = 2000;
export const STOP_MS_DEFAULT = 10_000;
export const SILENCE_MS_DEFAULT = 20_000;

/** The longest time between heartbeats of a client that is to outlast a silence. */
const HEARTBEAT_MS = 5000;

/**
 * The deadline that outlasts any shorter silence of the network: a heartbeat, the silence, TCP's
 * last pause, and a margin (docs/internals/decisions/0055).
 */
export function deadlineToOutlast(silenceMs: number): number {
  return HEARTBEAT_MS + silenceMs + (Math.min(silenceMs, 120_000) * 9) / 8 + 2000;
}

export function timingRequest(silenceMs: number, stopMs: number, address: string | undefined): Message {
  return { op: "timing", silence_ms: Math.ceil(silenceMs), stop_ms: Math.ceil(stopMs), address };
}

/** The program's times, fitted to those in the daemon's reply to hello. */
export class Timing {
  readonly silenceMax: number;
  readonly stopWithin: number;
  readonly heartbeat: number;
  /** The least time for which a working storage makes locks certain. */
  readonly certainMin: number;
  /** The longest stop time that the storage allows. */
  readonly stopMax: number;
  /** Whether the daemon has a lock delay, and so knows the requests `timing` and `stopping`. */
  readonly hasLockDelay: boolean;
  /** How much longer the program takes to stop than the daemon assumes. */
  readonly #extraStopTime: number;

  /** `outlasts` is the silence in client.toml, if `silenceMax` is derived from that. */
  constructor(welcome: Message, silenceMax = SILENCE_MS_DEFAULT, stopWithin?: number, outlasts?: number) {
    const optional = (name: string) => (welcome[name] === undefined ? Infinity : unsigned(welcome[name], name));
    const deadAfter = unsigned(welcome.dead_after_ms, "dead_after_ms");
    const stop = optional("stop_ms");
    const validMin = optional("valid_ms_min");
    this.stopWithin = stopWithin ?? Math.min(STOP_MS_DEFAULT, stop + validMin / 2);
    this.stopMax = stop + validMin - Math.min(CERTAIN_MS_MIN, validMin / 2);
    this.#extraStopTime = Math.max(this.stopWithin - stop, 0);
    this.certainMin = validMin - this.#extraStopTime;
    const leftOf = (time: number) => (time * (CLOCK_RATE - 1)) / (CLOCK_RATE + 1) - this.stopWithin - 1;
    this.silenceMax = Math.min(leftOf(deadAfter), silenceMax);
    this.hasLockDelay = typeof welcome.lock_delay_ms === "number" && welcome.lock_delay_ms > 0;
    this.heartbeat = this.silenceMax / HEARTBEATS;
    if (outlasts !== undefined) {
      // After a reset that this client does not see, only the lock delay keeps others out.
      const covered = this.hasLockDelay ? leftOf(Number(welcome.lock_delay_ms)) : 0;
      this.silenceMax = Math.min(this.silenceMax, Math.max(covered, SILENCE_MS_DEFAULT));
      this.heartbeat = Math.min(this.heartbeat, HEARTBEAT_MS);
    }
    if (this.silenceMax < SILENCE_MS_MIN) {
      throw new Error(
        `the daemon gives up a silent client after ${deadAfter} ms, and this one needs ${this.stopWithin} ms to stop ` +
          "its work, which leaves no time to notice; raise --dead-after of the daemon, or lower stopWithinMs",
      );
    }
  }

  /** For how long a lock counts as held if the daemon says `valid_ms`. */
  valid(validMs: unknown): number {
    return Math.max(unsigned(validMs, "valid_ms") - this.#extraStopTime, 0);
  }

  /** The time between heartbeats while locks are certain for this long. */
  heartbeatWithin(certain: number): number {
    return Math.min(this.heartbeat, Math.max(certain / HEARTBEATS, HEARTBEAT_MS_MIN));
  }
}
