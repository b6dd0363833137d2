// What the package exports on every platform.

export type { Work } from "./acquire.js";
export { Client, type LookOptions } from "./client.js";
export * from "./errors.js";
export type { HistoryOptions } from "./history.js";
export type { LeadOptions } from "./lead.js";
export { Lock, type Run } from "./lock.js";
export { nameOfText, shownName } from "./names.js";
export type { OnceOptions, OnceResult, OnceWork } from "./once.js";
export type { HeldLock, LockOptions, Names, Sharing, Wanted } from "./params.js";
export type { Selector } from "./selector.js";
export type { Change, Configured, Settings } from "./settings.js";
export type {
  Delay,
  Detail,
  History,
  HistoryChange,
  HistoryEvent,
  HistorySummary,
  Labels,
  Listed,
  Member,
  Mode,
  Party,
  Pause,
  Peeked,
  PoolUse,
  Reserved,
  SlotRange,
  Snapshot,
  Welcome,
} from "./views.js";
