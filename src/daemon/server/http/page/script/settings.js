// The settings of names: pools, their members, hosts and pauses.

const SETTINGS_MS = 3000;
/**
 * New access rules change what is visible without a new revision. Long settings are therefore read
 * again after this time for each message that they took.
 */
const SETTINGS_KEPT_MS = 5000;
/** How often a large pool is read before giving up, if it changes in between. */
const SETTINGS_ATTEMPTS = 3;
let settings = { byName: new Map(), patterns: [], pools: [], idle: new Map(), pauses: new Map(), failure: "", text: "", due: 0 };

const isPattern = (name) => /[*?]/.test(name);
const sizeOf = (named) => named && (named.size ?? named.members.length);

async function readSettings() {
  try {
    const first = await request({ op: "settings", part: 0 });
    const isLong = first.more || first.parts > 1;
    if (isLong && settings.text && first.revision === settings.revision && Date.now() < settings.due) return;
    const pages = [await withAllParts(first)];
    while (pages.at(-1).more && pages.at(-1).names.length) {
      pages.push(await withAllParts(await request({ op: "settings", part: 0, after: pages.at(-1).names.at(-1).name })));
    }
    const names = pages.flatMap((page) => page.names);
    const text = JSON.stringify(names);
    const kept = Date.now() + SETTINGS_KEPT_MS * pages.reduce((sum, { parts = 1 }) => sum + parts, 0);
    // Pauses also end without a new revision.
    const due = names.flatMap(({ pauses = [] }) => pauses).reduce((soonest, pause) => Math.min(soonest, pause.until_unix_ms ?? soonest), kept);
    Object.assign(settings, { revision: first.revision, due });
    if (text === settings.text) return;
    adoptSettings(names.map(indexed), text);
  } catch (error) {
    settings = { ...settings, failure: `Pools and pauses could not be read. ${error.message}`, text: "" };
  }
  changed();
}

/** Completes a page that has only the first part of a large pool. */
async function withAllParts(page, attempt = 1) {
  if (!(page.parts > 1)) return page;
  const [named] = page.names;
  const readPart = (part) => request({ op: "settings", lock: named.name, part });
  const pieces = [named];
  while (pieces.length < page.parts) {
    const { revision, parts, names } = await readPart(pieces.length);
    if (revision === page.revision && parts === page.parts) pieces.push(names[0]);
    else if (attempt < SETTINGS_ATTEMPTS) return withAllParts({ ...(await readPart(0)), more: page.more }, attempt + 1);
    else throw new Error("They keep changing.");
  }
  const joined = (list) => pieces.flatMap((piece) => piece[list] ?? []);
  return { ...page, names: [{ ...named, members: joined("members"), pauses: joined("pauses") }] };
}

/** The settings of a name, with what a search finds them by, and with the pauses of each member. */
function indexed(read) {
  const named = { members: [], hosts: [], pauses: [], ...read, pausesByMember: new Map(), memberCounts: { paused: 0, reserved: 0 } };
  const { name, members, pauses, pausesByMember } = named;
  const shown = shownName(name);
  members.sort((one, other) => naturally(one.name, other.name));
  for (const member of members) member.words = `${memberKey(shown, member.name)}\n${labelsText(member.labels)}`.toLowerCase();
  for (const pause of pauses) {
    pause.name = name;
    if (pause.member) pausesByMember.set(pause.member, [...(pausesByMember.get(pause.member) ?? []), pause]);
  }
  for (const stack of pausesByMember.values()) named.memberCounts[stackWord(stack)]++;
  named.text = [sizeOf(named) ? "pool" : "", ...members.map(({ words }) => words), ...pauses.map(pauseText), ...named.hosts].join("\n").toLowerCase();
  return named;
}

function adoptSettings(all, text) {
  settings = {
    ...settings, text, failure: "", pauses: new Map(),
    byName: new Map(all.map((named) => [named.name, named])),
    patterns: all.filter(({ name }) => isPattern(name)),
    pools: all.filter(({ members }) => members.length),
    // Pools, and names with pauses or hosts, have a row even while nobody uses them.
    idle: new Map(all.map(({ name }) => [name, dated({ lock: name, isIdle: true })])),
  };
  countPauses();
}

/** How a pool differs from the default, in sentences. */
function policyText({ fixed_order: isFixed, pause_after: failures } = {}) {
  return [isFixed && "The first free member is granted.", failures && `A member is paused after ${many(failures, "failed job")} in a row.`].filter(Boolean).join(" ");
}
