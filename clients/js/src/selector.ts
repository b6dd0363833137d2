// Which members of a pool a call can use, and how `where` says that on the wire.

import { isObject } from "./message.js";
import { checkOptions, integer, listOf, type Rule, type Rules } from "./options.js";
import type { Labels, Member } from "./views.js";

/** The daemon takes this many kinds of member in one request. */
const KINDS_MAX = 8;
export const TAKE_MAX = 1_000_000;
const WHERE_CHARS_MAX = 2048;

/** A Map has no members of its own, so it would select every member of the pool. */
export function isLabels(value: unknown): value is Labels {
  const isPlain = isObject(value) && Object.prototype.toString.call(value) === "[object Object]";
  return isPlain && Object.values(value).every((each) => typeof each === "string");
}

const WHERE: Rule = [
  `an object of strings with at most ${WHERE_CHARS_MAX} characters, as in { board: "rpi4" }`,
  (value) => isLabels(value) && Object.entries(value).flat().join("").length <= WHERE_CHARS_MAX,
];

/** How much a call takes, and which members of a pool it can use. */
export interface Selector {
  /** How many of the slots or members to take. Default: 1. */
  take?: number | undefined;
  /** The labels that the members of a pool must have. */
  where?: Labels | undefined;
  /** The names of the members to choose from. Default: all. */
  members?: readonly string[] | undefined;
  /** The names of the members to leave out. */
  except?: readonly string[] | undefined;
}

const isName = (value: unknown) => typeof value === "string" && value !== "" && !value.includes(",");

export const SELECTOR: Rules<Selector> = {
  take: integer(1, TAKE_MAX),
  where: WHERE,
  members: listOf("at least one name, without commas", isName, 1),
  except: listOf("names without commas", isName),
};

export const KINDS: Rule = [
  `an array of 1 to ${KINDS_MAX} objects, as in [{ where: { kind: "board" } }, { members: ["probe1"] }]`,
  (value) => Array.isArray(value) && value.length >= 1 && value.length <= KINDS_MAX,
];

/** The `take` and the `where` of a request. Equal selections look the same. */
export function encode({ take, where, members, except }: Selector, kinds?: readonly Selector[]): Selector {
  if (kinds && (take || where || members || except)) {
    throw new TypeError("with kinds, put take, where, members and except into each kind");
  }
  for (const kind of kinds ?? []) checkOptions(kind, SELECTOR);
  const entries = (kinds ?? [{ where, members, except }]).flatMap((kind: Selector, index, all) => {
    const own = Object.entries(kind.where ?? {});
    if (kind.members) own.push(["@member", kind.members.join()]);
    if (kind.except?.length) own.push(["@except", kind.except.join()]);
    if (all.length === 1) return own;
    return [...own, ["@take", String(kind.take ?? 1)]].map(([key, value]) => [`${index + 1}/${key}`, value]);
  });
  if (entries.flat().join("").length > WHERE_CHARS_MAX) {
    throw new TypeError(`the labels and names for one pool must have at most ${WHERE_CHARS_MAX} characters`);
  }
  return {
    take: kinds?.reduce((sum, kind) => sum + (kind.take ?? 1), 0) ?? take,
    where: entries.length > 0 ? Object.fromEntries(entries.sort(([a = ""], [b = ""]) => (a < b ? -1 : 1))) : undefined,
  };
}

/** The kinds that a request asks for, in the order in which a grant lists their members. */
export function decode(take: number, where: Labels = {}): Selector[] {
  const kindOf = (prefix: string): Selector => {
    const entries = Object.entries(where).filter(([key]) => key.startsWith(prefix));
    const own = Object.fromEntries(entries.map(([key, value]) => [key.slice(prefix.length), value]));
    const { "@take": count = take, "@member": members, "@except": except, ...labels } = own;
    return { take: Number(count), where: labels, members: members?.split(","), except: except?.split(",") };
  };
  const kinds: Selector[] = [];
  while (`${kinds.length + 1}/@take` in where) kinds.push(kindOf(`${kinds.length + 1}/`));
  return kinds.length > 0 ? kinds : [kindOf("")];
}

export function isAny({ where = {}, members, except }: Selector): boolean {
  return !members && !except && Object.keys(where).length === 0;
}

export function matches({ where = {}, members, except }: Selector, { name, labels }: Member): boolean {
  const isNamed = (!members || members.includes(name)) && !except?.includes(name);
  return isNamed && Object.entries(where).every(([key, value]) => labels[key] === value);
}
