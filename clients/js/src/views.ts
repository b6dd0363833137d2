// What a daemon shows of itself and its locks: the protocol's members, in camel case.

import { isObject, type Message } from "./message.js";

/** In lists, a session of a pool has the mode "slots", and its lock has `pool`. */
export type Mode = "exclusive" | "shared" | "slots";

/** What the daemon says of itself and of this session. */
export interface Welcome {
  version: number;
  session: string;
  node: string;
  directory: string;
  /** The same for all daemons whose locks exclude each other. */
  directoryId?: string;
  deadAfterMs: number;
  stopMs?: number;
  validMsMin?: number;
  lockDelayMs?: number;
  identity?: string;
  /** Whether it knows which sessions belong to a `distrilock run`. */
  jobs?: boolean;
  /** Whether it can decide if a scheduled job is due. */
  once?: boolean;
}

/** A session that holds a lock or waits for it. */
export interface Party {
  session: string;
  mode: Mode;
  /** The age of the grant or the request. */
  sinceMs: number;
  name?: string;
  note?: string;
  host?: string;
  pid?: number;
  command?: string;
  user?: string;
  identity?: string;
  slots?: number;
  take?: number;
  taken?: number[];
  /** In decimal digits, so that it is exact and JSON.stringify accepts it. */
  fence?: string;
  priority?: number;
  place?: number;
  placeMax?: number;
  /** The host of its daemon, if that is another one. */
  node?: string;
  nodePid?: number;
  nodeServer?: string;
}

/** Why a lock stays closed while its last holder may still be working, and for how much longer. */
export interface Delay {
  /** `connection`, `revoked`, `crash` or `restart`. */
  cause: string;
  leftMs: number;
}

/** One of the holders, whose request for several names still waits. */
export interface Reserved {
  session: string;
  node?: string;
  nodePid?: number;
  /** The lock that it waits for. */
  waitsFor?: string;
}

/** What describes a member of a pool, or the members that a call wants. */
export type Labels = Readonly<Record<string, string>>;

/** One of the things that a pool hands out. */
export interface Member {
  readonly name: string;
  readonly labels: Labels;
}

/** Slots of a pool that has a size, counted from 0. */
export type SlotRange = readonly [first: number, count: number];

/** How much of a pool is held, by all its holders. */
export interface PoolUse {
  /** Its size or the number of its members, unless the settings do not have it. */
  size?: number;
  inUse: number;
  membersInUse?: string[];
}

/** What else is known of one of the holders or waiters. */
export interface Detail {
  session: string;
  node?: string;
  nodePid?: number;
  /** What it asked of a pool. */
  take?: number;
  where?: Labels;
  /** What it has of a pool. */
  members?: string[];
  ranges?: SlotRange[];
  /** Why it waits, for people. */
  why?: string;
}

/** Holders finish, and nothing new is granted. */
export interface Pause {
  /** The paused pattern that a listed lock matches. */
  pattern?: string;
  /** The member that is paused, if the whole name is not. */
  member?: string;
  by: string;
  reason: string;
  sinceUnixMs: number;
  untilUnixMs?: number;
  /** The identities that may pass it, if it is a reservation. */
  allow?: string[];
  /** The verified identity that has made the reservation. */
  owner?: string;
}

/** A hold with the wait before it, or a wait without a grant. */
export interface HistoryEvent
  extends Pick<
    Party,
    "session" | "name" | "note" | "host" | "pid" | "command" | "user" | "identity" | "slots" | "take" | "taken"
  > {
  lock: string;
  /** The host of its daemon. */
  node: string;
  peer?: string;
  mode: Mode | "pool";
  members?: string[];
  askedAtMs: number;
  /** Absent if it was not granted. */
  grantedAtMs?: number;
  /** Absent while it goes on. */
  endedAtMs?: number;
  /** How it ended, for people. */
  ended?: string;
  /** The exit status of the job, if it was recorded. */
  status?: number;
  /** Whether a newer request has ended it. */
  replaced?: boolean;
}

/** A pause, or a change of the settings. */
export interface HistoryChange {
  /** A lock or a pattern. */
  lock: string;
  /** `paused` or `changed`. Ignore other words. */
  what: string;
  atMs: number;
  by: string;
  /** The reason, or what has changed. */
  text: string;
  member?: string;
  allow?: string[];
  /** The planned end of a pause. */
  untilMs?: number;
  /** Absent while a pause lasts. */
  endedAtMs?: number;
  ended?: string;
  endedBy?: string;
  /** The size of a pool or the number of its members, if that has changed. */
  slots?: number;
  slotsBefore?: number;
}

/** How a name was used in a period. */
export interface HistorySummary {
  lock: string;
  /** With `byMember`. */
  member?: string;
  slots?: number;
  /** From 0 to 1. Slots count by their share. */
  busy: number;
  /** From 0 to 1: how much was paused and unused, which `busy` leaves out. */
  paused?: number;
  heldMs: number;
  runs: number;
  failed: number;
  replaced?: number;
  gaveUp: number;
  waitMedianMs?: number;
  waitMaxMs: number;
  users: { user: string; runs: number; heldMs: number }[];
}

/** What happened in a period. Times are milliseconds since 1970 on the lock directory's clock. */
export interface History {
  nowMs: number;
  sinceMs: number;
  untilMs: number;
  /** The latest request first. */
  events: HistoryEvent[];
  /** In place of the events, if you asked for them. */
  summaries: HistorySummary[];
  /** In place of the events, if you asked for them; the latest first. */
  changes?: HistoryChange[];
}

/** Who holds a lock. */
export interface Peeked {
  lock: string;
  locked: boolean;
  holders: Party[];
  holdersTotal?: number;
  waiters: number;
  /** Whether another process than this daemon holds it. */
  contender?: boolean;
  /** This client's place in the queue, counted from 1. */
  place?: number;
  placeEverywhere?: number;
  placeEverywhereMax?: number;
  waitersElsewhere?: number;
  waitersOnOtherHosts?: number;
  lastKnown?: (Party & { seenMs: number })[];
  delay?: Delay;
  reserved?: Reserved[];
  pool?: PoolUse;
  pause?: Pause;
  details?: Detail[];
}

/** A lock that is held or waited for, or whose last run is remembered. */
export interface Listed {
  lock: string;
  mode?: Mode;
  holders: Party[];
  holdersTotal?: number;
  waiters: Party[];
  waitersTotal?: number;
  waitersOnOtherHosts?: number;
  contender?: boolean;
  delay?: Delay;
  reserved?: Reserved[];
  pool?: PoolUse;
  pause?: Pause;
  details?: Detail[];
  run?: { ageMs: number; periodMs?: number };
  attempt?: { ageMs: number; periodMs?: number; host?: string; status?: number; tookMs?: number };
}

/** The locks at one moment. */
export interface Snapshot {
  /** In the order of their names. */
  locks: Listed[];
  /** How many more there are. */
  unlisted: number;
  /** Why locks of other daemons may be missing beyond those. */
  incomplete?: string;
}

/** More locks than any daemon keeps: a server that invents names must not fill the memory. */
export const LIST_MAX = 2_000_000;

function camel(value: unknown, poolMode: string): unknown {
  if (Array.isArray(value)) return value.map((each) => camel(each, poolMode));
  if (!isObject(value)) return value;
  const renamed = (key: string) => key.replace(/_([a-z])/g, (_, letter: string) => letter.toUpperCase());
  const converted = (key: string, member: unknown) => {
    // The names of labels are the user's.
    if (key === "labels" || key === "where") return member;
    return key === "mode" && member === "pool" ? poolMode : camel(member, poolMode);
  };
  return Object.fromEntries(Object.entries(value).map(([key, member]) => [renamed(key), converted(key, member)]));
}

/** Programs switch over every `Mode`, so only types that always had pools can show another one. */
export function view<T>({ id: _id, ok: _ok, ...members }: Message, poolMode: "slots" | "pool" = "slots"): T {
  return camel(members, poolMode) as T;
}

export function listed({ locks }: Message): Listed[] {
  return Array.isArray(locks) ? locks.filter(isObject).map((each) => view<Listed>(each)) : [];
}
