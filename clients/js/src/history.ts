// Reads the history of the lock directory, which comes in pages.

import { DistrilockError, IncompleteHistoryError } from "./errors.js";
import type { Message } from "./message.js";
import { lockName } from "./names.js";
import { checkOptions, FLAG, milliseconds, type Rules, TEXT } from "./options.js";
import { checkAge, checkTimestamp } from "./usage.js";
import { type History, LIST_MAX, view } from "./views.js";
import { type Ask, printable } from "./wire.js";

/** Without options, the question is about all that is kept. */
export interface HistoryOptions {
  /** Only this lock. */
  name?: string | undefined;
  /** How long ago the period begins, in place of `sinceMs`. */
  ageMs?: number | undefined;
  /** The period, in milliseconds since 1970 on the lock directory's clock. */
  sinceMs?: number | undefined;
  untilMs?: number | undefined;
  /** Asks for a summary of each name in place of the events. */
  summary?: boolean | undefined;
  /** Asks for a summary of each member of a pool in place of the events. */
  byMember?: boolean | undefined;
  /** Asks for the pauses and the changes of the settings in place of the events. */
  changes?: boolean | undefined;
}

const TIME = milliseconds(0, Number.MAX_SAFE_INTEGER);
const RULES: Rules<HistoryOptions> = {
  name: TEXT,
  ageMs: TIME,
  sinceMs: TIME,
  untilMs: TIME,
  summary: FLAG,
  byMember: FLAG,
  changes: FLAG,
};

export async function readHistory(ask: Ask, server: string, options: HistoryOptions): Promise<History> {
  checkOptions(options, RULES);
  const { name, ageMs, sinceMs, untilMs, summary, byMember, changes } = options;
  if (ageMs !== undefined && sinceMs !== undefined) throw new TypeError("give either ageMs or sinceMs");
  checkAge(ageMs);
  checkTimestamp("sinceMs", sinceMs);
  checkTimestamp("untilMs", untilMs);
  const whole = (ms: number | undefined) => ms && Math.round(ms);
  const request = {
    op: "history",
    lock: name === undefined ? name : lockName(name),
    summary: summary || byMember || undefined,
    by_member: byMember || undefined,
    settings: changes || undefined,
  };
  let period: Message = { age_ms: whole(ageMs), since_ms: whole(sinceMs), until_ms: whole(untilMs) };
  let history: History | undefined;
  const [missing, cursors] = [new Set<string>(), new Set<string>()];
  for (;;) {
    const reply = await ask({ ...request, ...period });
    const { next, incomplete = [], ...page } = view<History & { next?: string; incomplete?: string[] }>(reply, "pool");
    history ??= { ...page, events: [], summaries: [], ...(changes && { changes: [] }) };
    history.events.push(...page.events);
    history.summaries.push(...page.summaries);
    if (changes) history.changes?.push(...(page.changes ?? []));
    for (const why of incomplete) missing.add(why);
    if (next === undefined) break;
    const rows = history.events.length + history.summaries.length + (history.changes?.length ?? 0);
    if (cursors.has(next) || cursors.size + rows > LIST_MAX) {
      throw new DistrilockError(`${server}: its history does not end; ask for a shorter period`);
    }
    cursors.add(next);
    // All pages are about the same period, however long they take.
    period = { since_ms: history.sinceMs, until_ms: history.untilMs, after: next };
  }
  if (missing.size === 0) return history;
  throw new IncompleteHistoryError(
    `${server}: the history is incomplete: ${printable([...missing].join("; "))}`,
    history,
  );
}
