// Pauses. One that allows some identities is a reservation.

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
    const whole = ({ pauses }) => pauses.filter(({ member }) => !member);
    // Names come and go for as long as the page is open.
    if (settings.pauses.size > 100_000) settings.pauses.clear();
    settings.pauses.set(key, concerned.filter(Boolean).flatMap(whole));
  }
  return settings.pauses.get(key);
}

const memberPauses = (pool, member) => settings.byName.get(pool)?.pausesByMember.get(member) ?? [];
const pauseWord = ({ allow }) => (allow ? "reserved" : "paused");

function pauseText({ by, reason, allow, owner }) {
  const isOwn = allow?.length === 1 && allow[0] === owner;
  return `${allow ? `reserved for ${allow.join(", ")}` : "paused"}${isOwn ? "" : ` by ${by}`}${reason ? `: ${reason}` : ""}`;
}

/** The word for all pauses of one name or member. */
const stackWord = (pauses) => (pauses.every(({ allow }) => allow) ? "reserved" : "paused");

/** The words in a row for the pauses of a name or of its members. */
function pauseFlag(key) {
  if (pausesOf(key).length) return stackWord(pausesOf(key));
  const { paused = 0, reserved = 0 } = settings.byName.get(key)?.memberCounts ?? {};
  if (paused && reserved) return `${number(paused + reserved)} unavailable`;
  return paused + reserved ? `${number(paused + reserved)} ${paused ? "paused" : "reserved"}` : "";
}

/** Shows at the top how many names, patterns and members are paused. */
function countPauses() {
  const counts = { paused: 0, reserved: 0 };
  for (const { pauses, memberCounts } of settings.byName.values()) {
    const whole = pauses.filter(({ member }) => !member);
    if (whole.length) counts[stackWord(whole)]++;
    for (const word in counts) counts[word] += memberCounts[word];
  }
  put(at("paused"), number(counts.paused));
  put(at("reserved"), counts.reserved ? `and ${number(counts.reserved)} reserved` : "");
}

function aboutPause(pause) {
  const { name, member, by, reason, allow } = pause;
  const which = isPattern(name) ? `Names that match ${name} are` : state.view === "members" && !member ? "The whole pool is" : "It is";
  const whom = allow ? [" for ", make("bdi", "", allow.join(", "))] : [];
  const isOneOfSeveral = pausesOver(name, member).filter((other) => other.name === name && other.member === member).length > 1;
  const right = member && allow && pause.owner === visitor.identity ? "reserve" : "configure";
  return make("div", "pause", actionBar(actionButton("Resume", subjectOf(name, member), () => resuming(pause), right)),
    make("p", "", make("b", "", asSentence(pauseWord(pause))), ...whom, " by ", make("bdi", "", by), reason ? ": " : "", make("bdi", "", reason)),
    make("p", "hint", `${which} granted to nobody ${allow ? "else" : "new"} from ${clock(pause.since_unix_ms)} ${untilText(pause.until_unix_ms)}.`),
    command("resume", ...adminServer(), ...withMember(name, member, ...(isOneOfSeveral ? reasonOption(reason) : []))));
}
