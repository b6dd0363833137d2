// The settings of names: pools, their members, hosts and pauses.

const SETTINGS_MS = 3000;
/** Pauses end without a new revision, so all settings are read again after this time. */
const SETTINGS_KEPT_MS = 15000;
let settings = { byName: new Map(), patterns: [], idle: new Map(), pauses: new Map(), failure: "", text: "" };

const isPattern = (name) => /[*?]/.test(name);

async function readSettings() {
  try {
    let page = await request({ op: "settings" });
    const { revision, names } = page;
    if (page.more && settings.text && revision === settings.revision && Date.now() - settings.read < SETTINGS_KEPT_MS) return;
    while (page.more && page.names.length) {
      page = await request({ op: "settings", after: names.at(-1).name });
      names.push(...page.names);
    }
    const text = JSON.stringify(names);
    Object.assign(settings, { revision, read: Date.now() });
    if (text === settings.text) return;
    const byName = new Map(names.map((named) => [named.name, { members: [], hosts: [], pauses: [], ...named }]));
    const all = [...byName.values()];
    // Pools, and names with pauses or hosts, have a row even while nobody uses them.
    const idle = all.map(({ name }) => [name, dated({ lock: name, isIdle: true })]);
    all.forEach((named) => (named.text = wordsOf(named)));
    settings = { ...settings, byName, patterns: all.filter(({ name }) => isPattern(name)), idle: new Map(idle), pauses: new Map(), failure: "", text };
  } catch (error) {
    settings = { ...settings, failure: `Pools and pauses could not be read. ${error.message}`, text: "" };
  }
  changed();
}

/** What a search finds a name by, beside its sessions. */
function wordsOf(named) {
  const members = named.members.flatMap((member) => [member.name, labelsText(member.labels)]);
  const pauses = named.pauses.flatMap(({ by, reason }) => ["paused", by, reason]);
  return [sizeOf(named) ? "pool" : "", ...members, ...pauses, ...named.hosts].join("\n").toLowerCase();
}

const sizeOf = (named) => named && (named.size ?? named.members.length);
const labelsText = (labels) => Object.entries(labels ?? {}).map(([key, value]) => `${key}=${value}`).join(" ");

/** Whether a name fits a pattern with `*` and `?`. A regular expression could take very long. */
function fits(pattern, name) {
  let [inPattern, inName, star, resume] = [0, 0, -1, 0];
  while (inName < name.length) {
    if (pattern[inPattern] === "*") [star, resume] = [inPattern++, inName];
    else if (pattern[inPattern] === "?" || pattern[inPattern] === name[inName]) [inPattern, inName] = [inPattern + 1, inName + 1];
    else if (star >= 0) [inPattern, inName] = [star + 1, ++resume];
    else return false;
  }
  return /^\**$/.test(pattern.slice(inPattern));
}

/** The pauses of a whole name, each with the name or pattern that has it. */
function pausesOf(key) {
  if (!settings.pauses.has(key)) {
    // A pattern matches the name, or the text or path that the name stands for.
    const spellings = isPattern(key) ? [] : [key, textOf(key) ?? shownName(key)].filter(Boolean);
    const concerned = [settings.byName.get(key), ...settings.patterns.filter(({ name }) => spellings.some((one) => fits(name, one)))];
    const whole = ({ name, pauses }) => pauses.filter(({ member }) => !member).map((pause) => ({ ...pause, name }));
    // Names come and go for as long as the page is open.
    if (settings.pauses.size > 100_000) settings.pauses.clear();
    settings.pauses.set(key, concerned.filter(Boolean).flatMap(whole));
  }
  return settings.pauses.get(key);
}

const memberPauses = (key) => settings.byName.get(key)?.pauses.filter(({ member }) => member) ?? [];
const pauseText = ({ by, reason }) => `paused by ${by}${reason ? `: ${reason}` : ""}`;

/** The word in a row for the pauses of a name or of its members. */
function pauseFlag(key) {
  const members = new Set(memberPauses(key).map(({ member }) => member)).size;
  return pausesOf(key).length ? "paused" : members ? `${number(members)} paused` : "";
}

function pauseTimes({ since_unix_ms: from, until_unix_ms: until }) {
  return `from ${clock(from)} until ${until ? clock(until) : "somebody resumes it"}`;
}

function aboutPause(pause, key) {
  const which = isPattern(pause.name) ? `Names that match ${pause.name} are` : "It is";
  return make("div", "pause", make("p", "", make("b", "", "Paused"), " by ", make("bdi", "", pause.by), pause.reason ? ": " : "", make("bdi", "", pause.reason)),
    make("p", "hint", `${which} granted to nobody new ${pauseTimes(pause)}.`),
    command("resume", ...adminServer(), ...named(pause.name)));
}
