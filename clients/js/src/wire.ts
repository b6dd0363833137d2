// The daemon's messages. An invalid one throws, and the caller ends the session.

import * as errors from "./errors.js";
import { isObject, type Message } from "./message.js";

export const LINE_BYTES_MAX = 65_536;
const TEXT_CHARS_MAX = 1000;
/**
 * A shorter token occurs in ordinary sentences by chance. Masking it there would give it away, and
 * garble the words by which a refusal is recognized.
 */
const MASKED_CHARS_MIN = 8;

/** Sends a request, and resolves to its reply unless that is a refusal. */
export type Ask = (request: Message) => Promise<Message>;

const REFUSALS = new Map<string, [kind: typeof errors.DistrilockError, remedy?: string]>([
  ["busy", [errors.BusyError]],
  ["timeout", [errors.LockTimeoutError]],
  ["replaced", [errors.ReplacedError]],
  ["not_held", [errors.NotHeldError]],
  ["bad_name", [errors.BadNameError]],
  ["bad_request", [errors.BadRequestError, "check the options; if they are right, upgrade the daemon"]],
  ["cancelled", [errors.WaitCancelledError]],
  ["unknown_op", [errors.UnknownOpError, "upgrade the daemon"]],
  ["limit", [errors.LimitError]],
  ["mismatch", [errors.MismatchError, "everyone who uses the name has to agree on it"]],
  ["deadlock", [errors.DeadlockError, "release what this client holds, and start again"]],
  ["storage", [errors.StorageError, "see the daemon's log: journalctl -u distrilock"]],
  ["closing", [errors.ClosingError, "connect again"]],
  ["denied", [errors.DeniedError, "give a token that allows it, or ask the daemon's administrator"]],
  ["wrong_host", [errors.WrongHostError]],
  ["lost", [errors.LostError]],
]);

/** Writes a request, which has at least an `op`. */
export function encode(id: number, request: Message): string {
  return `{"id":${id},${JSON.stringify(request).slice(1)}`;
}

/** Reads a message. Fences become decimal strings, since JSON.parse rounds beyond 2^53. */
export function decode(line: string): Message {
  try {
    // Inside a string, the quote before the colon would be escaped, so this finds only members.
    const exact = line.includes('"fence"') ? line.replace(/"fence"\s*:\s*(\d+)(?=\s*[,}])/g, '"fence":"$1"') : line;
    const message: unknown = JSON.parse(exact);
    if (isObject(message)) return message;
  } catch {
    // The parser's message quotes the line, in which a server may have repeated the token.
  }
  throw new Error("a message that is not a JSON object");
}

/**
 * Hides the token in the sentences of a message: a server may quote it, and programs log their
 * errors. Other members, such as a lock's name, have to stay as they are.
 */
export function masked(message: Message, token = ""): Message {
  if (token.length < MASKED_CHARS_MIN) return message;
  for (const name of ["message", "reason"]) {
    const text = message[name];
    if (typeof text === "string") message[name] = text.replaceAll(token, "[token]");
  }
  return message;
}

export function unsigned(value: unknown, what: string): number {
  if (typeof value !== "number" || !Number.isInteger(value) || value < 0)
    throw new Error(`${what} is not a whole number`);
  return value;
}

/** Untrusted text, made safe for a message: shortened, and without control characters. */
export function printable(text: unknown, otherwise = ""): string {
  return typeof text === "string" && text ? text.slice(0, TEXT_CHARS_MAX).replace(/\p{C}/gu, "\ufffd") : otherwise;
}

/** Removes control characters from a text, and truncates it to a number of bytes. */
export function truncated(text: string | undefined, bytesMax: number): string | undefined {
  const clean = (text ?? "").replace(/[\p{Cc}\p{Cs}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, " ");
  let [fitted, bytes] = ["", 0];
  for (const character of clean) {
    // Jest's jsdom has no TextEncoder. Each %XX is one byte of UTF-8.
    bytes += encodeURIComponent(character).replace(/%../g, "%").length;
    if (bytes > bytesMax) break;
    fitted += character;
  }
  return fitted || undefined;
}

export function messageOf(error: unknown): string {
  return isObject(error) && typeof error.message === "string" ? error.message : String(error);
}

/** A flag of a refusal or an event. Daemons up to 0.7 send none, and then the text decides. */
export function flag(value: unknown, byText: boolean): boolean {
  return typeof value === "boolean" ? value : byText;
}

// This is no property of the errors, since programs see those.
const withHolderGone = new WeakSet<errors.BusyError>();

/** Whether a refusal says that the lock stays closed although its holder has lost it. */
export function isHolderGone(error: errors.BusyError): boolean {
  return withHolderGone.has(error);
}

function namesLostHolder(reply: Message, message: string): boolean {
  if (reply.paused !== undefined) return reply.delay_cause === "crash" || reply.delay_cause === "connection";
  // Daemons up to 0.7 send neither member.
  return /lock delay, up to \d+ ms more: its holder's (daemon died|connection broke)/.test(message);
}

/** The error that a reply with `"ok":false` means. The mismatch of a pool has its own remedy. */
export function refused(server: string, reply: Message, lock?: string, ofPool = false): errors.DistrilockError {
  const code = printable(reply.error, "refused");
  const [Kind, remedy] = REFUSALS.get(code) ?? [errors.RefusedError];
  const message = printable(reply.message, "the daemon refuses");
  const needsRemedy = remedy && !message.endsWith(remedy) && !(ofPool && code === "mismatch");
  const advice = needsRemedy ? `; ${remedy}` : "";
  const error = new Kind(`${server}: ${message}${advice} (${code})`, printable(reply.lock) || lock);
  if (error instanceof errors.BusyError) {
    error.paused = flag(reply.paused, message.startsWith("paused by "));
    if (namesLostHolder(reply, message)) withHolderGone.add(error);
  }
  return Object.assign(error, { code });
}
