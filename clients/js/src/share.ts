// The labels that a call wants of a pool, and checks that a grant is what was asked for.

import type { Rule } from "./options.js";
import type { Labels, Member, SlotRange } from "./views.js";
import { isObject, type Message, unsigned } from "./wire.js";

export const TAKE_MAX = 1_000_000;
const WHERE_CHARS_MAX = 2048;

/** A Map has no members of its own, so it would select every member of the pool. */
export function isLabels(value: unknown): value is Labels {
  const isPlain = isObject(value) && Object.prototype.toString.call(value) === "[object Object]";
  return isPlain && Object.values(value).every((each) => typeof each === "string");
}

export const WHERE: Rule = [
  `an object of strings with at most ${WHERE_CHARS_MAX} characters, as in { board: "rpi4" }`,
  (value) => isLabels(value) && Object.entries(value).flat().join("").length <= WHERE_CHARS_MAX,
];

/** A copy in which equal labels look the same, or nothing if there are none. */
export function sorted(where: Labels | undefined): Labels | undefined {
  if (!where) return undefined;
  const entries = Object.entries(where).sort(([a], [b]) => (a < b ? -1 : 1));
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}

function memberOf(value: unknown): Member {
  const { name, labels = {} }: Message = isObject(value) ? value : {};
  if (typeof name !== "string" || !isLabels(labels)) throw new Error("a member without a name or labels");
  return { name, labels };
}

function rangeOf(value: unknown): SlotRange {
  const [first, count] = Array.isArray(value) ? value : [];
  return [unsigned(first, "a slot"), unsigned(count, "a number of slots")];
}

/** Reads the members or the slots of a grant, and throws unless they are what was asked for. */
export function shareOf(grant: Message, take: number, where: Labels | undefined) {
  const members = [grant.members ?? []].flat().map(memberOf);
  const ranges = [grant.ranges ?? []].flat().map(rangeOf);
  const slots = ranges.reduce((sum, [, count]) => sum + count, 0);
  const matches = ({ labels }: Member) => Object.entries(where ?? {}).every(([key, value]) => labels[key] === value);
  const matching = new Set(members.filter(matches).map(({ name }) => name));
  const fits =
    members.length > 0 ? slots === 0 && members.length === take && matching.size === take : slots === take && !where;
  if (grant.mode !== "pool" || !fits) throw new Error("a grant of another part of a pool than was asked for");
  return { members, ranges };
}
