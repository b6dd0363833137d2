// The records that a session keeps of an acquire, before and after it is granted.

import { LostError, RevokedError } from "./errors.js";
import type { AcquireParams, HeldLock } from "./params.js";

/** The settling side of a promise: only the first call counts. */
export interface Resolvers<T> {
  resolve(value: T): void;
  reject(reason: unknown): void;
}

/** An acquire under way. */
export interface PendingAcquire extends Resolvers<Grant> {
  readonly params: AcquireParams;
  /** The id of its request, once that is sent. */
  request?: number;
  grant?: Grant;
}

/** An acquire under way, with its outcome. */
export interface Acquire extends PendingAcquire {
  readonly granted: Promise<Grant>;
  /** How long after the request the daemon may have begun to count its limit. */
  lagMs?: number;
}

export function newAcquire(params: AcquireParams): Acquire {
  let resolve!: Acquire["resolve"];
  let reject!: Acquire["reject"];
  const granted = new Promise<Grant>((resolved, rejected) => {
    resolve = resolved;
    reject = rejected;
  });
  return { params, resolve, reject, granted, request: undefined, grant: undefined };
}

/** The same loss in an error of its own. All locks of a session may share the original. */
export function copyOf(lost: LostError, timeLeftMs = lost.timeLeftMs): LostError {
  return lost instanceof RevokedError
    ? new RevokedError(lost.message, timeLeftMs, lost.by, lost.replaced)
    : new LostError(lost.message, lost.lock, timeLeftMs);
}

/** Whether the cause of a loss is that the daemon stops in order. */
export function isStop(lost: LostError | undefined): boolean {
  // In a replacement, `by` is whatever the newer client calls itself.
  return lost instanceof RevokedError && !lost.replaced && lost.by === "the daemon";
}

/**
 * What the daemon keeps for the session after one acquire. Shared holders may have it in common.
 */
class Claim {
  /** The names that the daemon still keeps. */
  readonly names: Set<string>;
  /** Names that the daemon doubts, and until when they are certain to be held. */
  readonly suspects = new Map<string, number>();
  /** The grants that a loss concerns: those that are held, or whose release is not confirmed. */
  readonly grants = new Set<Grant>();
  /** How many of them are held. */
  holders = 0;
  /** The last request for a stamp. The daemon takes one at a time. */
  stamping: Promise<unknown> | undefined;

  constructor(locks: readonly HeldLock[]) {
    this.names = new Set(locks.map(({ name }) => name));
  }
}

/** Locks that were granted together, to one holder. */
export class Grant {
  /** Until when the storage is certain to keep them, if it says so. */
  provenUntil: number | undefined;
  /** The first reason is kept. */
  lost: LostError | undefined;
  /** They report the loss to the program. Signals are slow to make, so each is made on demand. */
  controllers: readonly AbortController[] = [];
  /** Whether its loss reaches the program as an error, so that its release need not warn of it. */
  throwsItsLoss = false;
  /** Whether the program has a signal of it. That takes time to find out, so it is a function. */
  isWatched: (() => boolean) | undefined;
  /** Whether the program releases it without having learnt of any loss. */
  isUnaware = false;
  /** Whether it is held for the work of `run`, whose calls can be told from those of others. */
  hasKnownHolder = false;
  /** Is called when the program begins to release it. */
  onRelease: (() => void) | undefined;

  constructor(
    readonly locks: readonly HeldLock[],
    /** The names that get no stamps. */
    readonly resources: readonly string[],
    readonly claim = new Claim(locks),
  ) {
    claim.grants.add(this);
    claim.holders++;
  }

  get until(): number {
    let until = this.provenUntil ?? Infinity;
    for (const each of this.claim.suspects.values()) until = Math.min(until, each);
    return until;
  }
}
