// Reads and changes the settings of names.

import { DistrilockError, LimitError } from "./errors.js";
import { isObject, type Message } from "./message.js";
import { checkOptions, FLAG, integer, listOf, type Rule, TEXT } from "./options.js";
import { isLabels, TAKE_MAX } from "./selector.js";
import { type Labels, LIST_MAX, type Member, type Pause, view } from "./views.js";
import { type Ask, LINE_BYTES_MAX } from "./wire.js";

/** How much of a request its changes may fill. A longer line would cost the session its locks. */
const PART_BYTES_MAX = LINE_BYTES_MAX - 256;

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
  /** Whether the first free member is granted, with 2 before 10. Otherwise members take turns. */
  fixedOrder?: boolean;
  /** After how many failed jobs in a row a member is paused. */
  pauseAfter?: number;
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
  /** Sets what is given; see `Settings`. A `pauseAfter` of 0 means never. */
  | { do: "policy"; name: string; fixedOrder?: boolean; pauseAfter?: number }
  /** Removes these members or, without `members`, the size, the members and the hosts. */
  | { do: "remove"; name: string; members?: readonly string[] }
  /** Removes the sizes, members and hosts of all names. */
  | { do: "clear" }
  | { do: "pause"; name: string; member?: string; reason: string; untilUnixMs?: number }
  /** A pause that some verified identities may pass. Default: `["me"]`, this client's own. */
  | { do: "reserve"; name: string; member?: string; reason: string; untilUnixMs?: number; allow?: readonly string[] }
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

const isMember = (value: unknown) =>
  isObject(value) &&
  Object.entries(value).every(([key, each]) => (key === "labels" ? isLabels(each ?? {}) : key === "name"));

const PAUSE = { name: TEXT, member: TEXT, reason: TEXT, untilUnixMs: integer(0, Number.MAX_SAFE_INTEGER) };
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
  ["policy", { name: TEXT, fixedOrder: FLAG, pauseAfter: integer(0, 2 ** 32 - 1) }],
  ["pause", PAUSE],
  ["reserve", { ...PAUSE, allow: listOf("at least one identity", TEXT[1], 1) }],
  ["resume", { name: TEXT, member: TEXT }],
  ["lift", { name: TEXT, member: TEXT, reason: TEXT }],
]);

/** A valid copy in the protocol's words. */
function written(change: Change): Message {
  const rules = FIELDS.get(change?.do);
  if (!rules) throw new TypeError(`a change is an object whose \`do\` is one of: ${[...FIELDS.keys()].join(", ")}`);
  checkOptions(change, { do: TEXT, ...rules });
  const { untilUnixMs, fixedOrder, pauseAfter, ...rest }: Message = JSON.parse(JSON.stringify(change));
  if (change.do === "reserve") rest.allow ??= ["me"];
  return { ...rest, until_unix_ms: untilUnixMs, fixed_order: fixedOrder, pause_after: pauseAfter };
}

/** Its length in an array of JSON. */
const bytesOf = (value: unknown) => new TextEncoder().encode(JSON.stringify(value)).length + 1;

/** Divides an array into the fewest that have at most this many bytes each. */
function batches<T>(items: readonly T[], room: number): T[][] {
  const all: T[][] = [[]];
  let left = room;
  for (const item of items) {
    const size = bytesOf(item);
    if (size > room) throw new LimitError("one change or member exceeds 64 KiB; shorten it (limit)");
    if (size > left) {
      all.push([]);
      left = room;
    }
    all.at(-1)?.push(item);
    left -= size;
  }
  return all;
}

/** Divides changes among requests. */
export function partsOf(changes: readonly Change[]): Message[][] {
  const pieces = changes.map(written).flatMap((change): Message[] => {
    if (!Array.isArray(change.members)) return [change];
    const room = PART_BYTES_MAX - bytesOf({ ...change, members: [] });
    return batches(change.members, room).map((members) => ({ ...change, members }));
  });
  if (
    batches(
      pieces.filter(({ member, members }) => !member && !members),
      PART_BYTES_MAX,
    ).length > 1
  ) {
    throw new LimitError("the changes exceed 64 KiB; make several calls, or use `distrilock pool apply FILE` (limit)");
  }
  return batches(pieces, PART_BYTES_MAX);
}

/** Nothing takes effect before the last part. */
export async function configure(ask: Ask, parts: readonly Message[][]): Promise<Configured> {
  let reply: Message = {};
  for (const [part, changes] of parts.entries()) {
    reply = await ask({
      op: "configure",
      changes,
      part: part || undefined,
      more: part + 1 < parts.length || undefined,
    });
  }
  const { revision, changed, unconfirmed = [] } = view<Configured>(reply);
  return { revision, changed, unconfirmed };
}

/** The daemon leaves out what is empty. */
function filled({ members = [], hosts = [], pauses = [], ...rest }: Settings): Settings {
  return { ...rest, members: members.map(({ name, labels = {} }) => ({ name, labels })), hosts, pauses };
}

interface Page {
  revision: number;
  names: Settings[];
  more?: boolean;
  parts?: number;
}

const endless = (server: string) =>
  new DistrilockError(`${server}: its settings do not end; is it a distrilock daemon?`);

/** Joins the pieces of a large name. Returns nothing if the settings change between them. */
async function readPage(ask: Ask, server: string, request: Message): Promise<Page | undefined> {
  const read = async (fields: Message) => {
    const page = view<Page>(await ask({ op: "settings", ...fields }));
    return { ...page, names: page.names.map(filled) };
  };
  const page = await read(request);
  const whole = page.names.at(-1);
  for (let part = 1; whole && part < (page.parts ?? 1); part++) {
    const { revision, names } = await read({ lock: whole.name, part });
    if (revision !== page.revision) return undefined;
    const [piece] = names;
    if (piece?.name !== whole.name || part + whole.members.length + whole.pauses.length > LIST_MAX)
      throw endless(server);
    whole.members.push(...piece.members);
    whole.pauses.push(...piece.pauses);
  }
  return page;
}

/** Begins again if the settings change between two pages. */
export async function readSettings(ask: Ask, server: string, lock: string | undefined): Promise<Settings[]> {
  let [all, revision]: [Settings[], number] = [[], 0];
  let part: number | undefined;
  for (let read = 0; read <= LIST_MAX; read++) {
    const after = all.at(-1)?.name;
    const page = await readPage(ask, server, { lock, after, part }).catch((error) => {
      if (!(error instanceof LimitError) || part === 0) throw error;
      // A name is too large for one message. Daemons up to 0.4 have none such, and know no `part`.
      part = 0;
      return readPage(ask, server, { lock, after, part });
    });
    if (!page || (after !== undefined && page.revision !== revision)) {
      all = [];
      continue;
    }
    all.push(...page.names);
    if (!page.more) return all;
    if (all.at(-1)?.name === after) break;
    [revision, read] = [page.revision, read + page.names.length];
  }
  throw endless(server);
}
