// A clock that goes on while the host sleeps. JavaScript has none: its monotonic clock may stand
// still then, and its wall clock can be set.

/** Browsers blur their clocks by up to 100 ms, so a smaller difference means nothing there. */
const BLUR_MS = 250;
/** The kernel reports its uptime in steps of 10 ms. */
const UPTIME_STEP_MS = 10;

/**
 * Adds sleep to a monotonic clock. When the wall clock jumps, `uptime` tells whether the host
 * slept. Without it, every jump forward counts as sleep, which errs on the safe side.
 */
export class Clock {
  /** How much sleep `now` has noticed. */
  slept = 0;
  #wallAhead: number;
  readonly #uptimeAhead: number;

  constructor(
    private readonly monotonic: () => number,
    private readonly wall: () => number,
    private readonly uptime?: () => number,
  ) {
    const start = monotonic();
    this.#wallAhead = wall() - start;
    this.#uptimeAhead = (uptime?.() ?? 0) - start;
  }

  now(): number {
    const jump = this.wall() - this.monotonic() - this.#wallAhead;
    if (Math.abs(jump) > (this.uptime ? UPTIME_STEP_MS : BLUR_MS)) {
      this.#wallAhead += jump;
      const slept = this.uptime ? this.uptime() - this.monotonic() - this.#uptimeAhead : this.slept + jump;
      this.slept = Math.max(this.slept, slept);
    }
    return this.monotonic() + this.slept;
  }
}
