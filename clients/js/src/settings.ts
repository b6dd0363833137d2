// Reads and changes the settings of names.

import { DistrilockError, LimitError } from "./errors.js";
import { checkOptions, integer, type Rule, TEXT } from "./options.js";
import { isLabels, TAKE_MAX } from "./share.js";
import { type Labels, LIST_MAX, type Member, type Pause, view } from "./views.js";
import { type Ask, isObject, LINE_BYTES_MAX } from "./wire.js";

/** What a request has besides its changes takes less than this. */
const ENVELOPE_BYTES = 256;

/** What the lock directory keeps for a name. */
export interface Settings {
  /** A lock name, or a pattern, which has only pauses. */
  name: string;
  size?: number;
  members: Member[];
  /** Those that may hold it; none means all. */
  hosts: string[];
  /** Its own first, and then those of members. */
  pauses: Pause[];
}

/** One change of the settings. */
export type Change =
  /** Sets what is given. Members keep their other labels, and an empty value removes a label. */
  | {
      do: "set";
      name: string;
      size?: number;
      members?: readonly { name: string; labels?: Labels }[];
      hosts?: readonly string[];
    }
  /** Removes these members or, without `members`, the size, the members and the hosts. */
  | { do: "remove"; name: string; members?: readonly string[] }
  /** Removes the sizes, members and hosts of all names. */
  | { do: "clear" }
  | { do: "pause"; name: string; member?: string; reason: string; untilUnixMs?: number }
  /** Ends all pauses of the name or the member. */
  | { do: "resume"; name: string; member?: string }
  /** Ends only the pause that has exactly this reason. */
  | { do: "lift"; name: string; member?: string; reason: string };

export interface Configured {
  /** How many changes the settings have had. */
  revision: number;
  /** How many names have other settings than before. */
  changed: number;
  /** The daemons that are not known to honour the settings: `earlier_release` or `no_answer`. */
  unconfirmed: { node: string; pid?: number; cause: string }[];
}

const listOf = (usage: string, fits: Rule[1], least = 0): Rule => [
  `an array of ${usage}`,
  (value) => Array.isArray(value) && value.length >= least && value.every(fits),
];
const isMember = (value: unknown) =>
  isObject(value) &&
  Object.entries(value).every(([key, each]) => (key === "labels" ? isLabels(each ?? {}) : key === "name"));

const FIELDS = new Map<unknown, Record<string, Rule>>([
  [
    "set",
    {
      name: TEXT,
      size: integer(1, TAKE_MAX),
      members: listOf("{ name, labels }", isMember),
      hosts: listOf("strings", TEXT[1]),
    },
  ],
  // To the daemon, an empty list means the whole pool.
  ["remove", { name: TEXT, members: listOf("at least one string", TEXT[1], 1) }],
  ["clear", {}],
  ["pause", { name: TEXT, member: TEXT, reason: TEXT, untilUnixMs: integer(0, Number.MAX_SAFE_INTEGER) }],
  ["resume", { name: TEXT, member: TEXT }],
  ["lift", { name: TEXT, member: TEXT, reason: TEXT }],
]);

export async function configure(ask: Ask, changes: readonly Change[]): Promise<Configured> {
  const written = changes.map((change) => {
    const rules = FIELDS.get(change?.do);
    if (!rules) throw new TypeError(`a change is an object whose \`do\` is one of: ${[...FIELDS.keys()].join(", ")}`);
    checkOptions(change, { do: TEXT, ...rules });
    return change.do === "pause" ? { ...change, untilUnixMs: undefined, until_unix_ms: change.untilUnixMs } : change;
  });
  // A line that is too long would cost the session its locks.
  if (new TextEncoder().encode(JSON.stringify(written)).length > LINE_BYTES_MAX - ENVELOPE_BYTES) {
    throw new LimitError("the changes exceed 64 KiB; make several calls, or use `distrilock pool apply` (limit)");
  }
  const { revision, changed, unconfirmed = [] } = view<Configured>(await ask({ op: "configure", changes: written }));
  return { revision, changed, unconfirmed };
}

/** The daemon leaves out what is empty. */
function filled({ members = [], hosts = [], pauses = [], ...rest }: Settings): Settings {
  return { ...rest, members: members.map(({ name, labels = {} }) => ({ name, labels })), hosts, pauses };
}

/** Begins again if the settings change between two pages. */
export async function readSettings(ask: Ask, server: string, lock: string | undefined): Promise<Settings[]> {
  let [all, revision]: [Settings[], number] = [[], 0];
  for (let read = 0; read <= LIST_MAX; read++) {
    const after = all.at(-1)?.name;
    const page = view<{ revision: number; names: Settings[]; more?: boolean }>(
      await ask({ op: "settings", lock, after }),
    );
    if (after !== undefined && page.revision !== revision) {
      all = [];
      continue;
    }
    all.push(...page.names.map(filled));
    if (!page.more) return all;
    if (all.at(-1)?.name === after) break;
    [revision, read] = [page.revision, read + page.names.length];
  }
  throw new DistrilockError(`${server}: its settings do not end; is it a distrilock daemon?`);
}
