// One run of a scheduled job. The daemon decides whether it is due, so this has no calendar. A busy
// lock is no reason to skip a run: its holder may be another job, or may fail to record its run.

import { workUnder } from "./acquire.js";
import { calendarNow } from "./calendar.js";
import { Client } from "./client.js";
import { monotonic } from "./clock.js";
import { open } from "./connect.js";
import type { Connection } from "./connection.js";
import { BadRequestError, BusyError, DistrilockError, UnknownOpError } from "./errors.js";
import { isStop } from "./grant.js";
import { grantOf, type Lock } from "./lock.js";
import type { Message } from "./message.js";
import { FLAG, milliseconds, onAbort, type Rules, SIGNAL, TEXT } from "./options.js";
import { AcquireParams } from "./params.js";
import { pause } from "./pause.js";
import type { Opened, Route } from "./route.js";
import { logJob, takesNoArguments, warn } from "./usage.js";
import { messageOf, printable } from "./wire.js";

/** A run that waits looks at the record at intervals that double. */
const PAUSE_MS_FIRST = 100;
const PAUSE_MS_MAX = 30_000;
/** How long a run waits for its locks if neither the program nor the daemon says. */
const WAIT_MS_DEFAULT = 60_000;
/** The end of a run whose work has not started (EX_UNAVAILABLE in sysexits.h(3head)). */
const NOT_STARTED = { status: 69, took_ms: 0 };
const PERIOD_MS_MAX = 100 * 365 * 86_400_000;

/** A scheduled job. It has exactly one of `per`, `everyMs` and `forKey`. */
export interface OnceOptions {
  /** It runs once in each such part of the calendar. A week begins on Monday. */
  per?: "hour" | "day" | "week" | "month" | undefined;
  /** It runs once in this time. */
  everyMs?: number | undefined;
  /** It runs once for this text, such as a version or a scheduler's date. */
  forKey?: string | undefined;
  /** The time zone of `per`, such as "Europe/Paris". Default: that of this program. */
  zone?: string | undefined;
  /** A run counts only if it succeeds. By default it counts from its start. */
  success?: boolean | undefined;
  /** Waits for a run that is under way, and takes over if that fails. It implies `success`. */
  join?: boolean | undefined;
  /** How long after its latest start the job is late for monitoring; Infinity for never. */
  lateAfterMs?: number | undefined;
  /**
   * How long a run that is due waits for its locks, before it rejects with a BusyError. Default:
   * the period, but from a minute to an hour; with `join`, without limit.
   */
  waitMs?: number | undefined;
  /** Ends the wait, and aborts the work's signal. */
  signal?: AbortSignal | undefined;
}

export const ONCE_RULES: Rules<OnceOptions> = {
  per: ['"hour", "day", "week" or "month"', (value) => ["hour", "day", "week", "month"].includes(value as string)],
  everyMs: milliseconds(1, PERIOD_MS_MAX),
  forKey: TEXT,
  zone: TEXT,
  success: FLAG,
  join: FLAG,
  lateAfterMs: milliseconds(1),
  waitMs: milliseconds(),
  signal: SIGNAL,
};

/** The work of a scheduled job. `period` is what it serves, such as "2027-01-01". */
export type OnceWork<T> = (signal: AbortSignal, lock: Lock, period: string | undefined) => T | PromiseLike<T>;

/** Whether the job was due, and what its work has returned. */
export type OnceResult<T> = { ran: true; result: T } | { ran: false };

/** The member `run` for a run that begins now. What is undefined is not sent. */
function describe(names: string[], options: OnceOptions, route: Route): Message {
  const { per, everyMs, forKey, zone, success, join, lateAfterMs } = options;
  if ([per, everyMs, forKey].filter((each) => each !== undefined).length !== 1) {
    throw new TypeError("a scheduled job has exactly one of the options per, everyMs and forKey");
  }
  if (forKey === "") throw new BadRequestError("forKey must not be empty");
  if (zone !== undefined && !per) throw new TypeError("only a job with the option per has a zone");
  const isNeverLate = lateAfterMs === Infinity;
  return {
    names,
    per,
    ...(per && calendarNow(zone, route.hostZone)),
    every_ms: everyMs && Math.ceil(everyMs),
    key: forKey,
    success: success || undefined,
    join: join || undefined,
    late_after_ms: isNeverLate ? undefined : lateAfterMs && Math.ceil(lateAfterMs),
    never_late: isNeverLate || undefined,
  };
}

const msSince = (moment: number) => Math.floor(monotonic() - moment);

export async function runOnce<T>(
  route: Route,
  given: string | readonly string[],
  options: OnceOptions,
  work: OnceWork<T>,
): Promise<OnceResult<T>> {
  if (![given].flat().every(TEXT[1])) throw new TypeError("the names of a scheduled job are strings");
  const { names } = new AcquireParams(given, {}, 0);
  // The run serves the period in which it was called, however long connecting takes.
  const job = { names: [...names], options, began: monotonic(), description: describe([...names], options, route) };
  const run = new ScheduledRun(job, await open(route, options.signal));
  try {
    return await run.perform(work);
  } finally {
    await run.client.close();
  }
}

function noticesOf({ notices }: Message): string[] {
  return Array.isArray(notices) ? notices.map((notice) => printable(notice)) : [];
}

interface Job {
  names: string[];
  options: OnceOptions;
  began: number;
  description: Message;
}

class ScheduledRun {
  readonly client: Client;
  readonly #job: Job;
  readonly #connection: Connection;
  /** When it began to ask for the locks. */
  readonly #asked = monotonic();
  #defaultWaitMs = WAIT_MS_DEFAULT;

  constructor(job: Job, opened: Opened) {
    this.client = new Client(opened);
    this.#job = job;
    this.#connection = opened.connection;
  }

  async perform<T>(work: OnceWork<T>): Promise<OnceResult<T>> {
    if (this.client.welcome.once !== true) {
      throw new UnknownOpError(`${this.client.server}: the daemon is too old for scheduled jobs; upgrade it`);
    }
    const lock = await this.#obtain();
    if (!lock) return { ran: false };
    let isSkipped = false;
    const decideAndWork = async (signal: AbortSignal) => {
      const verdicts = await this.#askWhetherDue("check");
      isSkipped = this.#isSkipped(verdicts);
      if (isSkipped) return undefined;
      const period = await this.#begin(signal, verdicts);
      return this.#record(signal, lock, period, work);
    };
    try {
      const result = await workUnder(this.#connection, lock, this.#job.options.signal, decideAndWork, work);
      if (!isSkipped) return { ran: true, result: result as T };
    } catch (error) {
      // After a skip, nothing was done under the locks, so their loss does not matter.
      if (!isSkipped) throw error;
    }
    return { ran: false };
  }

  get #countsOnlySuccess(): boolean {
    return Boolean(this.#job.options.success || this.#job.options.join);
  }

  /** Records the start, and resolves to what the run serves. After an error, the job stays due. */
  async #begin(signal: AbortSignal, verdicts: Message[]): Promise<string | undefined> {
    const checked = monotonic();
    const replies: Message[] = [];
    signal.throwIfAborted();
    for (const [index, name] of this.#job.names.entries()) {
      try {
        replies.push(await this.#ask(name, "begin"));
        signal.throwIfAborted();
      } catch (error) {
        // Even a `begin` that fails may have counted.
        await this.#takeBack(verdicts.slice(0, index + 1), checked);
        throw error;
      }
    }
    logJob(this.#job.names, replies.flatMap(noticesOf));
    return replies[0]?.key as string | undefined;
  }

  /** Records that the work has not started, under the names of these first replies to `check`. */
  async #takeBack(verdicts: Message[], checked: number): Promise<void> {
    const failures = await this.#askEach(this.#job.names.slice(0, verdicts.length), (name, index) => {
      const { due, age_ms }: Message = verdicts[index] ?? {};
      // Under a name where the job was not due, `undo` would take back the run that has served.
      if (this.#countsOnlySuccess || !due) return this.#ask(name, "end", NOT_STARTED);
      return this.#ask(name, "undo", typeof age_ms === "number" ? { previous_ms: age_ms + msSince(checked) } : {});
    });
    if (failures.length > 0 && !this.#countsOnlySuccess) {
      logJob(this.#job.names, [`the work has not started, but other hosts may skip it (${messageOf(failures[0])})`]);
    }
  }

  /** Does the work, and records its end. */
  async #record<T>(signal: AbortSignal, lock: Lock, period: string | undefined, work: OnceWork<T>): Promise<T> {
    const began = monotonic();
    const grant = grantOf(lock);
    const end = async (status: number) => {
      const members = { status, took_ms: Math.max(msSince(began), 1) };
      // The work may have left a call of `record` unanswered.
      await grant.claim.stamping;
      return this.#askEach(this.#job.names, (name) => this.#ask(name, "end", members));
    };
    let result: T;
    try {
      result = await work(signal, lock, period);
      // Another connection may have heard of the stop first. Ours has it before the next reply.
      if (this.#connection.stopNotice.isSeen) await lock.verify().catch(() => {});
      // Work that returns after an abort may have been cut short, unless the daemon only stops, and
      // the program cannot have noticed.
      this.#job.options.signal?.throwIfAborted();
      const isUnnoticed = () => isStop(grant.lost) && takesNoArguments(work) && !this.#connection.stopNotice.isSeen;
      if (signal.aborted && !isUnnoticed()) throw signal.reason;
    } catch (error) {
      await end(1);
      throw error;
    }
    const failures = await end(0);
    if (failures.length > 0 && this.#countsOnlySuccess) throw failures[0];
    return result;
  }

  /** Acquires the locks, unless the run is skipped. */
  async #obtain(): Promise<Lock | undefined> {
    const { waitMs, join, signal } = this.#job.options;
    try {
      return await this.client.lock(this.#job.names, { waitMs: 0, signal });
    } catch (error) {
      if (!(error instanceof BusyError)) throw error;
      if (await this.#look()) return undefined;
      // The runs of a paused job would pile up, and one of them start when the pause ends.
      if (waitMs === 0 || (error.paused && waitMs === undefined && !join)) throw error;
    }
    return this.#wait(waitMs ?? (join ? Infinity : this.#defaultWaitMs));
  }

  /** Waits with one request, which keeps its place in the queue, and looks meanwhile. */
  async #wait(waitMs: number): Promise<Lock | undefined> {
    const waiting = new AbortController();
    const stopListening = onAbort(this.#job.options.signal, (reason) => waiting.abort(reason));
    const locking = this.client.lock(this.#job.names, { waitMs, signal: waiting.signal });
    // Each ends the other. The daemon takes one step at a time, so the last look has to be over.
    const end = () => waiting.abort();
    const [isSkipped, lock] = await Promise.all([
      this.#watch(waiting.signal).finally(end),
      locking.catch(() => undefined).finally(end),
    ]);
    stopListening();
    if (isSkipped) {
      await lock?.release().catch(() => {}); // Nothing was done under it.
      return undefined;
    }
    try {
      return await locking;
    } catch (error) {
      if (error instanceof BusyError && (await this.#look())) return undefined;
      throw error;
    }
  }

  /** Looks until the wait is over. Resolves to whether the run is skipped. */
  async #watch(waiting: AbortSignal): Promise<boolean> {
    for (let pauseMs = PAUSE_MS_FIRST; ; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
      await pause(pauseMs, waiting);
      if (waiting.aborted) return false;
      if (await this.#look()) return true;
    }
  }

  /** Asks without the locks whether the run is skipped. After an error, the wait goes on. */
  async #look(): Promise<boolean> {
    try {
      const replies = await this.#askWhetherDue("look");
      if (typeof replies[0]?.wait_ms === "number") this.#defaultWaitMs = replies[0].wait_ms;
      return this.#isSkipped(replies);
    } catch {
      return false;
    }
  }

  #isSkipped(replies: Message[]): boolean {
    if (replies.some(({ due }) => typeof due !== "boolean")) {
      throw new DistrilockError(`${this.client.server}: the daemon does not say whether the job is due`);
    }
    // A record under only some names may be another job's, but an end is always this job's.
    if (replies.some(({ due }) => due) && !replies.some(({ why }) => why === "ended")) return false;
    const sentencesOf = (reply: Message) => [...noticesOf(reply), ...(reply.failed ? [printable(reply.message)] : [])];
    logJob(this.#job.names, replies.filter(({ due }) => !due).flatMap(sentencesOf));
    const warning = replies.find((reply) => reply.warning)?.warning;
    if (warning) warn(printable(warning));
    return true;
  }

  async #askWhetherDue(step: "look" | "check"): Promise<Message[]> {
    const replies: Message[] = [];
    for (const name of this.#job.names) replies.push(await this.#ask(name, step, { waited_ms: msSince(this.#asked) }));
    return replies;
  }

  /** Asks under every name, even if that fails under some, and resolves to the errors. */
  async #askEach(names: string[], ask: (name: string, index: number) => Promise<Message>): Promise<unknown[]> {
    const failures: unknown[] = [];
    for (const [index, name] of names.entries()) await ask(name, index).catch((error) => failures.push(error));
    return failures;
  }

  #ask(lock: string, step: string, members: Message = {}): Promise<Message> {
    const request = { op: "once", lock, step, age_ms: msSince(this.#job.began), run: this.#job.description };
    return this.#connection.call((session, outcome) => session.ask({ ...request, ...members }, outcome));
  }
}
