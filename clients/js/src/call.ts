// A call of the package's `lock` or `run`, from when it is made until it has its lock or has
// failed.

import { monotonic } from "./clock.js";
import type { Connection } from "./connection.js";
import { BusyError, LockTimeoutError } from "./errors.js";
import type { Resolvers } from "./grant.js";
import { WaitLimit } from "./limit.js";
import type { Lock } from "./lock.js";
import { AcquireParams, type LockOptions, type Names, type Wanted } from "./params.js";
import type { Route } from "./route.js";

/** The daemon queues a request as if it had arrived this much earlier for each step of priority. */
const PRIORITY_MS = 600_000;

let events = 0;

/** Numbers events in their order. A browser's clock is too coarse for that. */
export const nextEvent = () => ++events;

/** Keys for the daemon of a route, for its settings, and for all that a connection depends on. */
function keysOf({ servers, certificates, identity, options, outlastsMs }: Route) {
  const { name, note, token, tokenInClear, connectTimeoutMs, silenceMaxMs, stopWithinMs } = options;
  const daemon = JSON.stringify([servers, token, certificates]);
  const settings = JSON.stringify([tokenInClear, connectTimeoutMs, silenceMaxMs, stopWithinMs]);
  const connection = daemon + settings + JSON.stringify([name, note, identity, outlastsMs]);
  return { daemon, settings, connection };
}

/** A call that needs a busy or paused member must not hold up those that do not. */
function keyOf({ name, pool, take = 1, where }: Wanted): string {
  return pool ? JSON.stringify([name, take, where]) : name;
}

/**
 * The daemon acquires names in their order. So a request that is behind another one cannot get past
 * the first name that either wants exclusively, whatever they want after that.
 */
function leadingOf(wanted: Wanted[]): Wanted[] {
  if (wanted.length === 1) return wanted;
  const sorted = [...wanted].sort((a, b) => (a.name < b.name ? -1 : 1));
  const firstExclusive = sorted.findIndex(({ shared, slots, pool }) => !shared && !slots && !pool);
  return firstExclusive < 0 ? sorted : sorted.slice(0, firstExclusive + 1);
}

export class Call {
  readonly params: AcquireParams;
  readonly limit: WaitLimit;
  readonly made = nextEvent();
  /** Calls with the same key wait for each other at the daemon, too. */
  readonly queueKey: string;
  /** Calls with the same settings get the same result from connecting. */
  readonly settings: string;
  /** Calls with the same key can use each other's connections. */
  readonly connectionKey: string;
  /** The last of the names that all calls of its queue want. */
  readonly common: Wanted | undefined;
  /** The event number at which its limit expired, if it has. A try starts out expired. */
  expired: number | undefined;
  /** The event number at which it was sent to the daemon, unless it is still queued here. */
  sent: number | undefined;
  /** Set while its request is at the daemon. */
  connection: Connection | undefined;
  /** Stops its timer, and stops listening to its signal. */
  stop = () => {};
  #shape: string | undefined;
  readonly #rank: number;

  constructor(
    readonly route: Route,
    names: Names,
    readonly options: LockOptions,
    readonly outcome: Resolvers<Lock>,
  ) {
    this.params = new AcquireParams(names, options, 0);
    this.limit = new WaitLimit(options.waitMs);
    this.#rank = monotonic() - (options.priority ?? 0) * PRIORITY_MS;
    const leading = leadingOf(this.params.wanted);
    this.common = leading[leading.length - 1];
    const { daemon, settings, connection } = keysOf(route);
    this.queueKey = daemon + leading.map(keyOf).join();
    this.settings = settings;
    this.connectionKey = connection;
  }

  /** The request, apart from its time. */
  get shape(): string {
    this.#shape ??= JSON.stringify({ ...this.params.request, wait_ms: undefined });
    return this.#shape;
  }

  /** Whether it does no harm if a daemon acts on a request that the call has given up. */
  get isRepeatable(): boolean {
    return !this.options.replace && this.options.sequence === undefined;
  }

  /** The request with another time. */
  paramsFor(waitMs: number, stopWithinMs: number): AcquireParams {
    if (Math.ceil(waitMs) === Math.ceil(this.limit.waitMs) && !this.options.replace) return this.params;
    return new AcquireParams(this.params.wanted, { ...this.options, waitMs }, stopWithinMs);
  }

  /**
   * Whether the queue must neither refuse it nor give its grant back. Asking again might replace a
   * newer request. Only the daemon knows whether a sequence number is outdated, and a grant has
   * recorded it.
   */
  get isDecidedByDaemon(): boolean {
    return this.params.isImmediate || this.options.sequence !== undefined;
  }

  isAheadOf(other: Call): boolean {
    return this.#rank < other.#rank || (this.#rank === other.#rank && this.made < other.made);
  }

  /** Whether it could hold its lock together with all of these calls that are ahead of it. */
  fitsBehind(calls: readonly Call[]): boolean {
    const { shared, slots, pool, take = 1 } = this.common ?? {};
    if (pool) return true; // Only the daemon knows its size.
    let taken = take;
    for (const call of calls) {
      if (!call.isAheadOf(this)) break;
      if (shared && call.common?.shared) continue;
      taken += call.common?.take ?? 1;
      if (!slots || !call.common?.slots || taken > slots) return false;
    }
    return true;
  }

  /** The error if others have the lock or wait for it when its time is over. */
  busy(server: string, refusal?: BusyError): BusyError {
    const name = refusal?.lock ?? this.common?.name;
    if (refusal?.paused) {
      // The daemon's message says why it is paused. Only the code at its end may have to change.
      const withCode = (code: string) => refusal.message.replace(/\(\w+\)$/, `(${code})`);
      const error = this.params.waits
        ? new LockTimeoutError(withCode("timeout"), name)
        : new BusyError(withCode("busy"), name);
      return Object.assign(error, { paused: true });
    }
    return this.params.waits
      ? this.limit.timeout(server, name)
      : new BusyError(`${server}: the lock ${name} is held or waited for (busy)`, name);
  }
}
