// The connections of one queue. A connection serves one call after another, so that the end of a
// session, as by a kick, concerns one call. Shared holders share a connection only if there are
// more than eight of them, and only without `fence` or `replace`.

import type { Call } from "./call.js";
import { monotonic } from "./clock.js";
import type { Grant } from "./grant.js";
import { dropIdle, keepIdle, type Pooled, takeIdle } from "./idle.js";
import { Lock } from "./lock.js";
import type { AcquireParams } from "./params.js";

/** So many connections that may not linger are kept while the queue has calls. */
const SPARE_MAX = 3;
/** Up to this many shared holders have a connection each. */
const SEPARATE_MAX = 8;
/** A later holder would have too little of the time for which the access rules let it hold. */
const JOIN_MS_MAX = 1000;
/** As many as a session has locks by default. Their listeners may call each other after a loss. */
const JOINED_MAX = 1024;

export class Pool {
  /** How many connections hold locks. */
  holding = 0;
  /** The shared grant that further holders may join. */
  #joinable: { pooled: Pooled; grant: Grant; names: string; until: number } | undefined;

  /** `changed` is called when a connection has come back. */
  constructor(private readonly changed: () => void) {}

  /**
   * An idle connection may have ended unnoticed. So a call that cannot be repeated takes none of
   * another queue, and none at all if it could go to another server.
   */
  take({ connectionKey, isRepeatable, route }: Call): Pooled | undefined {
    const hasOthers = route.servers.length > 1 && route.triesNext?.(undefined) !== false;
    if (route.reuses === false || (!isRepeatable && hasOthers)) return undefined;
    return takeIdle(({ key, owner }) => key === connectionKey && (isRepeatable || owner === this));
  }

  /** Takes back a connection that no holder uses. */
  put(pooled: Pooled): void {
    pooled.owner = this;
    keepIdle(pooled);
    if (!pooled.opened.mayLinger) this.dropSpare(SPARE_MAX);
    this.changed();
  }

  /** Releases a grant that the program has not seen, and then takes back its connection. */
  async releaseUnseen(pooled: Pooled, grant: Grant): Promise<void> {
    // A failure concerns nobody's work, and `put` drops a connection that is not clean.
    await pooled.opened.connection.call<void>((session, outcome) => session.release(grant, outcome)).catch(() => {});
    this.put(pooled);
  }

  /** Closes the idle connections that may not linger, except for this many. */
  dropSpare(kept = 0): void {
    dropIdle(({ owner, opened }) => owner === this && !opened.mayLinger, kept);
  }

  /**
   * Wraps a grant in a Lock. A shared holder moves to another's connection only after a
   * grant of its own, so it overtakes nobody who waits at the daemon.
   */
  hold(pooled: Pooled, grant: Grant, params: AcquireParams): Lock {
    if (
      pooled.opened.route.reuses === false ||
      !params.wanted.every(({ shared, resource }) => shared && !resource) ||
      params.request.fence ||
      params.request.replace
    ) {
      return this.#lock(pooled, grant);
    }
    const names = params.names.join();
    const joined = this.holding >= SEPARATE_MAX ? this.#join(pooled, names) : undefined;
    if (joined) void this.releaseUnseen(pooled, grant);
    else this.#joinable = { pooled, grant, names, until: monotonic() + JOIN_MS_MAX };
    return joined ?? this.#lock(pooled, grant);
  }

  #join({ key, opened }: Pooled, names: string): Lock | undefined {
    if (this.#joinable?.names !== names) return undefined;
    const { pooled, grant, until } = this.#joinable;
    const isAlike = pooled.key === key && pooled.opened.welcome.directoryId === opened.welcome.directoryId;
    if (!isAlike || pooled.holders >= JOINED_MAX || monotonic() > until) return undefined;
    pooled.opened.connection.step();
    const joined = pooled.opened.connection.session.join(grant);
    return joined && this.#lock(pooled, joined);
  }

  #lock(pooled: Pooled, grant: Grant): Lock {
    if (pooled.holders++ === 0) this.holding++;
    return new Lock(pooled.opened.connection, grant, () => {
      if (--pooled.holders > 0) return;
      this.holding--;
      this.put(pooled);
    });
  }
}
