// Validates the parameters of an acquire, and checks that a grant matches them.

import { BadRequestError, type DistrilockError, LockTimeoutError } from "./errors.js";
import { jobDeadlock, type OuterRuns } from "./job.js";
import { isObject, type Message } from "./message.js";
import { lockName } from "./names.js";
import { checkOptions, FLAG, integer, milliseconds, type Rules, SIGNAL, TEXT } from "./options.js";
import { encode, KINDS, SELECTOR, type Selector } from "./selector.js";
import { shareOf } from "./share.js";
import { warn } from "./usage.js";
import type { Member, SlotRange } from "./views.js";
import { printable, refused, unsigned } from "./wire.js";

const NAMES_MAX = 64;
/** How daemons up to 0.3 refuse a request for a pool. */
const WITHOUT_POOLS = /"mode" is "pool"|unknown field `where`|did not match any variant/;

/** How a lock is held. By default it is exclusive. */
export interface Sharing extends Selector {
  /** Shares the lock with other shared holders. */
  shared?: boolean | undefined;
  /** Makes the name a counting semaphore with this many slots. */
  slots?: number | undefined;
  /** Takes slots or members of a pool, whose size or members come from its settings. */
  pool?: boolean | undefined;
  /** Takes members of several kinds from one pool. The grant lists them kind by kind. */
  kinds?: readonly Selector[] | undefined;
}

/** One of several locks, with a mode of its own. */
export interface Wanted extends Sharing {
  name: string;
  /** The job only uses this lock: `replace`, `sequence` and stamps do not apply to it. */
  resource?: boolean | undefined;
  /** Tries this lock first. If it is taken, the call is busy; otherwise it waits for the rest. */
  noWait?: boolean | undefined;
}

/** A name, or up to 64 that are acquired together or not at all. */
export type Names = string | readonly (string | Wanted)[];

export interface LockOptions extends Sharing {
  /** How long to wait at most; 0 tries once. Default: without limit. */
  waitMs?: number | undefined;
  /** Ends the wait with the signal's reason. It does not release a lock that you already have. */
  signal?: AbortSignal | undefined;
  /** Asks for a per-name number that only increases (a fencing token). */
  fence?: boolean | undefined;
  /** From -100 to 100. A higher one goes before others that wait. */
  priority?: number | undefined;
  /** Replaces older requests that have `replace` too: those that wait, or the holder as well. */
  replace?: "waiting" | "all" | undefined;
  /**
   * How new the work is, such as a build number. The call rejects with a ReplacedError once the
   * name has been granted with a higher one.
   */
  sequence?: number | undefined;
}

/** A lock that is held, and what its grant says. */
export interface HeldLock {
  readonly name: string;
  readonly slots: readonly number[];
  readonly fence: bigint | undefined;
  /** What is held of a pool: its members, or its slots if it has a size. */
  readonly members?: readonly Member[];
  readonly ranges?: readonly SlotRange[];
}

const SHARING: Rules<Sharing> = {
  shared: FLAG,
  slots: integer(1, 1024),
  pool: FLAG,
  ...SELECTOR,
  kinds: KINDS,
};
export const LOCK_RULES: Rules<LockOptions> = {
  waitMs: milliseconds(),
  signal: SIGNAL,
  ...SHARING,
  fence: FLAG,
  priority: integer(-100, 100),
  replace: ['"waiting" or "all"', (value) => value === "waiting" || value === "all"],
  sequence: integer(0, Number.MAX_SAFE_INTEGER),
};

function wantedOf(each: string | Wanted, options: Sharing): Wanted {
  const hasMode = typeof each === "object" && each !== null;
  if (hasMode) checkOptions(each, { name: TEXT, ...SHARING, resource: FLAG, noWait: FLAG });
  const mode = hasMode ? each : options;
  const { shared, slots, pool, members, except, kinds } = mode;
  const { take, where } = pool ? encode(mode, kinds) : mode;
  if (pool && (shared || slots))
    throw new TypeError("a pool is not shared, and its settings say how many slots it has");
  if (where && !pool) throw new TypeError("where picks members of a pool; add { pool: true }");
  if (!pool && (members || except || kinds)) throw new TypeError("members, except and kinds need { pool: true }");
  if (shared && slots) throw new TypeError("a lock is either shared or has slots; leave one of the options out");
  if (!pool && take && take > (slots ?? 0))
    throw new TypeError("take needs at least as many slots, as in { slots: 4, take: 2 }");
  const { name, resource, noWait }: Wanted = hasMode ? each : { name: each };
  return { name: lockName(name), shared, slots, pool, take, where, resource, noWait };
}

/** Warns of a mode in the options of a call that applies to none of its names. */
export function checkModeApplies(names: Names, options: Sharing): void {
  if (typeof names === "string" || !isObject(options) || ![names].flat().every(isObject)) return;
  const unused = Object.keys(SHARING).find((option) => options[option]);
  if (unused) warn(`the option ${unused} applies only to names that are strings; write { name, ${unused} }`);
}

/** A valid acquire. */
export class AcquireParams {
  readonly names: string[];
  readonly waits: boolean;
  readonly request: Message;
  readonly wanted: Wanted[];
  readonly resources: string[];
  /**
   * Whether a wait has to reach the daemon before its turn: to replace the calls ahead of it, or to
   * learn that a name is busy.
   */
  readonly isImmediate: boolean;

  constructor(names: Names, options: LockOptions, stopWithinMs: number) {
    checkOptions(options, LOCK_RULES);
    const { waitMs = Infinity, fence, priority, replace, sequence } = options;
    this.wanted = (typeof names === "string" ? [names] : [names].flat()).map((each) => wantedOf(each, options));
    this.names = this.wanted.map(({ name }) => name);
    this.waits = waitMs > 0;
    const count = this.names.length;
    if (count < 1 || count > NAMES_MAX) throw new TypeError(`give 1 to ${NAMES_MAX} names, not ${count}`);
    if (count > 1 && new Set(this.names).size < count) {
      const hint = this.wanted.some(({ pool }) => pool) ? "; kinds takes several kinds of one pool" : "";
      throw new TypeError(`a lock is named twice: ${this.names.join(", ")}${hint}`);
    }
    if (replace && !this.waits) throw new TypeError("replace needs a wait: leave waitMs out, or give more than 0");
    for (const mark of ["resource", "noWait"] as const) {
      if (this.wanted.every((each) => each[mark])) throw new TypeError(`${mark} is for some of the names, but not all`);
    }
    this.resources = this.wanted.filter(({ resource }) => resource).map(({ name }) => name);
    this.isImmediate = this.waits && (Boolean(replace) || this.wanted.some(({ noWait }) => noWait));
    const locks = this.wanted.map(({ name, shared, slots, pool, take, where, resource, noWait }) => ({
      lock: name,
      mode: pool ? "pool" : shared ? "shared" : undefined,
      slots,
      take,
      where,
      // Otherwise the mark means nothing to the daemon, and an older one would refuse it.
      resource: resource && (replace || sequence !== undefined) ? true : undefined,
      wait: noWait && this.waits ? false : undefined,
    }));
    const isPlain = (each: (typeof locks)[number]) =>
      !each.mode && !each.slots && !each.resource && each.wait === undefined;
    // Defaults are left out: older daemons refuse members that they do not know.
    const request: Message = { op: "acquire" };
    if (count > 1) request.locks = locks.map((each) => (isPlain(each) ? each.lock : each));
    else if (locks.every(isPlain)) request.lock = this.names[0];
    else Object.assign(request, locks[0]);
    if (this.waits) request.wait_ms = waitMs >= Number.MAX_SAFE_INTEGER ? null : Math.ceil(waitMs);
    if (fence) request.fence = fence;
    if (priority) request.priority = priority;
    if (replace) Object.assign(request, { replace, stop_ms: Math.ceil(stopWithinMs) });
    if (sequence !== undefined) request.sequence = sequence;
    this.request = request;
  }

  /** The error that a refusal of this request means. */
  refusal(server: string, reply: Message): DistrilockError {
    const hasPool = this.wanted.some(({ pool }) => pool);
    const error = refused(server, reply, this.names[0], hasPool);
    const message = printable(reply.message);
    if (reply.error === "deadlock" && reply.job === true) {
      // A wait with a limit could only have timed out, which is what its caller handles.
      return this.request.wait_ms === null
        ? jobDeadlock(message, error.lock)
        : new LockTimeoutError(message, error.lock);
    }
    if (hasPool && error instanceof BadRequestError && WITHOUT_POOLS.test(message)) {
      return new BadRequestError(`${server}: the daemon is too old for pools; upgrade it (${error.code})`, error.lock);
    }
    const hasMarks = this.wanted.some(({ resource, noWait }) => resource || noWait);
    const unknown = message.startsWith("unknown field `sequence`")
      ? "sequence"
      : hasMarks && message.includes("did not match any variant") && "resource and noWait";
    if (!unknown || !(error instanceof BadRequestError)) return error;
    const text = `the daemon is too old for ${unknown}; upgrade it, or leave that option out`;
    return new BadRequestError(`${server}: ${text} (${error.code})`, error.lock);
  }

  /** Reads the grant, and throws if it is anything other than what was asked for. */
  read(reply: Message): HeldLock[] {
    const grants = this.names.length === 1 ? [reply] : reply.locks;
    if (!Array.isArray(grants) || grants.length !== this.names.length) throw new Error("a grant of other locks");
    return this.wanted.map((wanted, index) => this.#readOne(wanted, grants[index]));
  }

  #readOne(wanted: Wanted, grant: unknown): HeldLock {
    const { name, shared, pool, where, slots: total = 0, take = total || pool ? 1 : 0 } = wanted;
    if (!isObject(grant) || grant.lock !== name) throw new Error(`a grant of another lock than ${name}`);
    const fence = typeof grant.fence === "string" && /^\d+$/.test(grant.fence) ? BigInt(grant.fence) : undefined;
    if (this.request.fence && fence === undefined) throw new Error(`a grant of ${name} without a fence`);
    if (pool) return { name, slots: [], fence, ...shareOf(grant, take, where) };
    const unshared = total ? "slots" : "exclusive";
    if ((grant.mode ?? unshared) !== (shared ? "shared" : unshared))
      throw new Error(`a grant of ${name} in another mode`);
    const taken = grant.taken ?? grant.slot;
    if (take === 0 && taken === undefined) return { name, slots: [], fence };
    const slots = [taken ?? []].flat().map((slot) => unsigned(slot, `a slot of ${name}`));
    if (slots.length !== take || new Set(slots).size !== take || slots.some((slot) => slot >= total)) {
      throw new Error(`a grant of other slots of ${name} than were asked for`);
    }
    return { name, slots, fence };
  }
}

/** A job never replaces itself, so this drops `replace` for a name that an enclosing run holds. */
export function withoutSelfReplace(names: Names, options: LockOptions, runs: OuterRuns | undefined): LockOptions {
  if (!runs || !options?.replace) return options;
  const isHeld = new AcquireParams(names, options, 0).names.some((name) => runs.names.includes(name));
  return isHeld && runs.keys().length > 0 ? { ...options, replace: undefined } : options;
}
