// Checks options at run time: in plain JavaScript, a misspelt `waitMs` would wait without limit.

import { isObject } from "./message.js";
import { printable } from "./wire.js";

/** What an option has to be, in words and as a test. */
export type Rule = readonly [usage: string, fits: (value: unknown) => boolean];
export type Rules<T> = Record<keyof T, Rule>;

export const FLAG: Rule = ["true or false", (value) => typeof value === "boolean"];
export const TEXT: Rule = ["a string", (value) => typeof value === "string"];
export const SIGNAL: Rule = ["an AbortSignal", (value) => isObject(value) && "aborted" in value];

export function milliseconds(least = 0, most = Infinity): Rule {
  const usage = `a number of milliseconds from ${least} to ${most}`;
  return [usage, (value) => typeof value === "number" && value >= least && value <= most];
}

export function integer(least: number, most: number): Rule {
  const fits = (value: unknown) => Number.isInteger(value) && Number(value) >= least && Number(value) <= most;
  return [`a whole number from ${least} to ${most}`, fits];
}

export function listOf(usage: string, fits: Rule[1], least = 0): Rule {
  return [`an array of ${usage}`, (value) => Array.isArray(value) && value.length >= least && value.every(fits)];
}

/** Throws a TypeError that names the option but never its value, which may be a token. */
export function checkOptions(options: unknown, rules: Record<string, Rule>): void {
  const known = () => Object.keys(rules).join(", ");
  if (!isObject(options) || "aborted" in options)
    throw new TypeError(`the options must be an object with any of: ${known()}`);
  // A promise has no members of its own, so it would select every default, even the daemon.
  if ("then" in options) throw new TypeError("an argument is a promise; await it first");
  for (const name of Object.keys(options)) {
    const value = options[name];
    const rule = Object.hasOwn(rules, name) ? rules[name] : undefined;
    if (!rule) throw new TypeError(`there is no option ${printable(name)}; use any of: ${known()}`);
    if (value !== undefined && !rule[1](value)) throw new TypeError(`${name} must be ${rule[0]}`);
  }
}

/** Calls `aborted` when the signal aborts, or now if it has. The result stops listening. */
export function onAbort(signal: AbortSignal | undefined, aborted: (reason: unknown) => void): () => void {
  const listener = () => aborted(signal?.reason);
  if (signal?.aborted) listener();
  else signal?.addEventListener("abort", listener, { once: true });
  return () => signal?.removeEventListener("abort", listener);
}
