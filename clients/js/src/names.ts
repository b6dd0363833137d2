// Lock names, and how text and paths are encoded in them (docs/internals/client-formats.md).

import { BadNameError } from "./errors.js";
import { sha256 } from "./sha256.js";
import { printable } from "./wire.js";

const NAME_BYTES_MAX = 251;
/** A name that ends in a digest has at most this many bytes before it. */
const HEAD_BYTES_MAX = 217;
const DIGESTED_BYTES_MIN = 240;

const NAME = /^[A-Za-z0-9._-]{1,251}$/;
const PATH = /^(__|(__([A-Za-z0-9.-]|_[0-9a-f]{2})+)+)$/;
const OTHER_ENCODED = /^(_t-.*|_sha256-[0-9a-f]{64})$/;
const DIGESTED = /^_t-(.+)_-([0-9a-f]{8})[0-9a-f]{24}$/;

function quoted(value: unknown): string {
  return typeof value === "string" ? `"${printable(value.slice(0, 80))}"` : `a value of type ${typeof value}`;
}

export function lockName(name: unknown): string {
  if (typeof name === "string" && NAME.test(name)) return name;
  throw new BadNameError(`${quoted(name)} is not a lock name: use 1 to 251 of the characters A-Z a-z 0-9 . _ -`);
}

/**
 * The lock name for any text, such as a branch. It is the lock that the command calls `name:TEXT`.
 * Throws a BadNameError if the text is empty or has a lone surrogate.
 */
export function nameOfText(text: string): string {
  if (typeof text !== "string" || !text || /\p{Cs}/u.test(text)) {
    throw new BadNameError(`${quoted(text)} cannot name a lock: use valid Unicode text that is not empty`);
  }
  if (NAME.test(text) && !PATH.test(text) && !OTHER_ENCODED.test(text)) return text;
  let [name, head] = ["_t-", ""];
  for (const character of text) {
    name += escapeText(character);
    if (name.length > NAME_BYTES_MAX) return `${head}_-${sha256(utf8(text)).slice(0, 32)}`;
    if (name.length <= HEAD_BYTES_MAX) head = name;
  }
  return name;
}

/**
 * The text or the path that a lock name stands for, and otherwise the name. The result is another
 * user's text, so escape it for a page, a terminal or a log.
 */
export function shownName(name: string): string {
  if (PATH.test(name)) return unescapeText(name) ?? name;
  const text = unescapeText(name.replace(/^_t-/, ""));
  if (text && text !== name && nameOfText(text) === name) return mark(text);
  const [, escaped = "", digits] = (name.length >= DIGESTED_BYTES_MIN && DIGESTED.exec(name)) || [];
  const head = unescapeText(escaped);
  return head ? mark(`${head}\u2026${digits}`) : name;
}

/** Marks a text that could be mistaken for another lock. */
function mark(text: string): string {
  return NAME.test(text) || /^(\/|name:)/.test(text) ? `name:${text}` : text;
}

/** Jest's jsdom has no TextEncoder. */
function utf8(text: string): number[] {
  const parts = encodeURIComponent(text).match(/%..|./g) ?? [];
  return parts.map((part) => (part.length > 1 ? Number.parseInt(part.slice(1), 16) : part.charCodeAt(0)));
}

function escapeText(text: string): string {
  const hexadecimal = (byte: number) => `_${byte.toString(16).padStart(2, "0")}`;
  return text.replace(/[^A-Za-z0-9.-]/gu, (each) => (each === "/" ? "__" : utf8(each).map(hexadecimal).join("")));
}

/** Returns nothing unless `escapeText` would produce exactly this. */
function unescapeText(escaped: string): string | undefined {
  try {
    const text = decodeURIComponent(escaped.replace(/__?/g, (found) => (found === "__" ? "/" : "%")));
    return escapeText(text) === escaped ? text : undefined;
  } catch {
    return undefined; // It is not UTF-8.
  }
}
