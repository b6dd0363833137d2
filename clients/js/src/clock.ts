// The package's only clocks and timers. They keep to real time, as the daemon does, even while a
// test has replaced the global ones with fakes.

/** What a platform has to measure time. */
export interface TimeSource {
  monotonic: () => number;
  setTimeout(call: () => void, ms: number): unknown;
  clearTimeout(handle: never): void;
  setInterval(call: () => void, ms: number): unknown;
  clearInterval(handle: never): void;
}

/** The global functions as they are when the package is loaded. */
let source: TimeSource = {
  monotonic: performance.now.bind(performance),
  setTimeout: setTimeout.bind(globalThis),
  clearTimeout: clearTimeout.bind(globalThis),
  setInterval: setInterval.bind(globalThis),
  clearInterval: clearInterval.bind(globalThis),
};

/** For a platform that has the real functions even if the global ones were fakes from the start. */
export function useTimeSource(real: TimeSource): void {
  source = real;
}

/** Milliseconds since some moment. It may stand still while the host sleeps. */
export const monotonic = (): number => source.monotonic();

/** Milliseconds since 1970. */
export const wall: () => number = Date.now;

export interface Timer {
  cancel(): void;
  /** Makes it keep no process alive. */
  unref(): Timer;
}

function timerOf(handle: unknown, clear: (handle: never) => void): Timer {
  const timer = {
    cancel: () => clear(handle as never),
    unref() {
      // In browsers the handle is a number.
      (handle as { unref?(): void }).unref?.();
      return timer;
    },
  };
  return timer;
}

/** Like `setTimeout`. */
export function after(ms: number, call: () => void): Timer {
  return timerOf(source.setTimeout(call, ms), source.clearTimeout);
}

/** Like `setInterval`. */
export function every(ms: number, call: () => void): Timer {
  return timerOf(source.setInterval(call, ms), source.clearInterval);
}

/** Browsers blur their clocks by up to 100 ms, so a smaller difference means nothing there. */
const BLUR_MS = 250;
/** The kernel reports its uptime in steps of 10 ms. */
const UPTIME_STEP_MS = 10;

/**
 * A clock that goes on while the host sleeps. JavaScript has none, so this adds sleep to a
 * monotonic clock. When the wall clock jumps, `uptime` tells whether the host slept. Without it,
 * every jump forward counts as sleep, which errs on the safe side.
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
    const awake = this.monotonic();
    const jump = this.wall() - awake - this.#wallAhead;
    if (Math.abs(jump) <= (this.uptime ? UPTIME_STEP_MS : BLUR_MS)) return awake + this.slept;
    // A pause between those two readings is no sleep, so they are taken again in the other order.
    const certain = this.wall() - this.monotonic() - this.#wallAhead;
    this.#wallAhead += certain;
    const slept = this.uptime ? this.uptime() - this.monotonic() - this.#uptimeAhead : this.slept + certain;
    this.slept = Math.max(this.slept, slept);
    return this.monotonic() + this.slept;
  }
}
