// Checks for mistakes with which a call would end normally without doing what was meant.

import type { BusyError, LostError } from "./errors.js";
import { isObject } from "./message.js";
import { isHolderGone } from "./wire.js";

const YEAR_MS = 365 * 86_400_000;
/** No work stops this fast, so a smaller number was meant as seconds. */
const STOP_MS_MIN = 100;
/** The stamps that one run gives its names differ by less than this. */
const STAMPS_WITHIN_MS = 60_000;
const WARNED_MAX = 1000;

const warned = new Set<string>();

/** Warns once for each `key`, so that a loop does not fill the log. */
export function warn(text: string, key = text): void {
  if (warned.has(key)) return;
  if (warned.size >= WARNED_MAX) warned.clear();
  warned.add(key);
  warnAgain(text);
}

/** Warns even of something that has happened before. */
export function warnAgain(text: string): void {
  const { process } = globalThis as { process?: { emitWarning?(text: string, type: string): void } };
  if (process?.emitWarning) process.emitWarning(text, "DistrilockWarning");
  else console.warn(`DistrilockWarning: ${text}`);
}

/** Logs each distinct sentence about a run. A warning would not do: programs may throw those. */
export function logJob(names: readonly string[], sentences: readonly string[]): void {
  for (const sentence of new Set(sentences)) console.warn(`distrilock: job ${names.join(",")}: ${sentence}`);
}

/** Logs a lost lock that is kept beyond its stop time. As in `logJob`, a warning would not do. */
export function logOverdue(locks: readonly { name: string }[], lost: LostError | undefined): void {
  const names = locks.map(({ name }) => name).join(",");
  console.error(
    `distrilock: error: the lock ${names} is lost and its stop time is over, so this program may be working beside ` +
      `the next holder; stop the work when the lock's signal aborts, and then release the lock (${lost?.message})`,
  );
}

/** Refuses the arguments of `run` in a call of `lock`, which would never do the work. */
export function refuseWork(given: ArrayLike<unknown>): void {
  if (typeof given[1] === "function" || typeof given[2] === "function") {
    throw new TypeError("lock() and tryLock() call no function; use run(name, options, work)");
  }
}

/** Warns of seconds in place of milliseconds, with which the next holder would start too early. */
export function checkStopTime(ms: number | undefined): void {
  if (ms && ms < STOP_MS_MIN) warn(`stopWithinMs is in milliseconds; for ${ms} seconds, give ${ms * 1000}`);
}

/** Warns of a timestamp in place of an age. */
export function checkAge(ms: number | undefined): void {
  if (ms && Math.abs(ms - Date.now()) < YEAR_MS) {
    warn("ageMs is how long ago, not a point in time; give 0 for now, or Date.now() - then");
  }
}

/**
 * Warns if the stamps of a lock's names are not those of one run. A name without a stamp proves
 * nothing, since the job may have gained it.
 */
export function checkStamps(agesMs: number[]): void {
  if (agesMs.length > 0 && Math.max(...agesMs) - Math.min(...agesMs) > STAMPS_WITHIN_MS) {
    warn("the names have different stamps, so the youngest may be that of another job; use once() for a job");
  }
}

/** Warns of a point in time that is in seconds. */
export function checkTimestamp(option: string, ms: number | undefined): void {
  if (ms && Math.abs(ms * 1000 - Date.now()) < YEAR_MS) warn(`${option} is in milliseconds since 1970, not seconds`);
}

/** Warns if the result of some work shows that it goes on after the release. */
export function checkFinished(result: unknown): void {
  const what = "the work goes on without its lock, since it has returned";
  if (Array.isArray(result) && result[0] instanceof Promise) {
    warn(`${what} an array of promises; return Promise.all() of it`);
  } else if (Object.prototype.toString.call(result).endsWith("Generator]")) {
    warn(`${what} a generator; iterate over it inside the work`);
  } else if (isObject(result) && "spawnfile" in result && result.exitCode === null && result.signalCode === null) {
    warn(`${what} a running child process; await once(child, "close")`);
  }
}

/** Programs take null from `tryLock` to mean that another one does the work. Warns if none may. */
export function checkSkip(error: BusyError): void {
  const { lock, message, paused } = error;
  if (!paused && !isHolderGone(error)) return;
  warn(`tryLock returns null, but perhaps nobody does the work of ${lock}: ${message}`, `${lock} ${paused}`);
}

/**
 * Whether it is certain that the work has neither the signal nor the lock, so that they cannot have
 * cut it short. In doubt, as for a bound function, this is false.
 *
 * Only the source text shows that, and ECMA-262 specifies it (Function.prototype.toString).
 * `work.length` is 0 for `(...args)` too. Watching the signal would not do either: outside Node,
 * `fetch` and `AbortSignal.any` use a signal without running any of its getters.
 */
export function takesNoArguments(work: (...given: never[]) => unknown): boolean {
  const text = Function.prototype.toString.call(work);
  return /^(async\s*)?(function\s*)?[\w$]*\s*\(\s*\)/.test(text) && !/arguments|\[native code\]/.test(text);
}
