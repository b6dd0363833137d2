// Pauses, reservations and changes of pools: the op `configure` in the page's own session.

const subjectOf = (name, member) => (member == null ? shownName(name) : `${member} of ${shownName(name)}`);

/** A button that opens the dialog for the action of `describe`, which needs at least `right`. */
function actionButton(verb, subject, describe, right = "configure") {
  const button = make("button", "", verb);
  button.type = "button";
  button.ariaLabel = visible(`${verb} ${subject}`);
  button.dataset.right = right;
  markRight(button);
  button.onclick = () => openDialog({ verb, title: `${verb} ${subject}?`, right, ...describe() });
  return button;
}

const actionBar = (...buttons) => make("div", "actions", ...buttons.filter(Boolean));

function lockActions(name) {
  const [subject, named, lock] = [subjectOf(name), settings.byName.get(name), locks.get(name)];
  // The members' own buttons are close by.
  const whole = (verb) => (named?.members.length ? [`${verb} all`, `members of ${subject}`] : [verb, subject]);
  const kick = lock?.holders.length > 1 ? ["Kick all", `holders of ${subject}`] : ["Kick", `the holder of ${subject}`];
  return actionBar(
    actionButton(...whole("Pause"), () => pausing(name)),
    actionButton(...whole("Reserve"), () => reserving(name)),
    lock?.holders.length && actionButton(...kick, () => kickingHolders(name), "kick"),
    named?.size && actionButton("Resize", subject, () => resizing(named)),
    named?.members.length && actionButton("Add a member", `to ${subject}`, () => adding(name)),
  );
}

function memberActions({ pool, name, labels, mayBeHeld, isRemoved }) {
  const subject = subjectOf(pool, name);
  const kick = mayBeHeld && actionButton("Kick", `the holder of ${subject}`, () => kickingHolders(pool, name), "kick");
  if (isRemoved) return actionBar(kick);
  return actionBar(
    actionButton("Pause", subject, () => pausing(pool, name)),
    actionButton("Reserve", subject, () => reserving(pool, name), "reserve"),
    kick,
    actionButton("Label", subject, () => labelling(pool, name, labels ?? {})),
    actionButton("Remove", subject, () => removing(pool, name)),
  );
}

/** Makes a change. Returns `done`, and a sentence for each daemon that may not honour it. */
async function configure(change, done, unchanged = "The settings are like this already.") {
  const { changed: count, unconfirmed = [] } = await request({ op: "configure", changes: [change] }, { isSlow: true });
  await readSettings();
  if (!count) throw new Error(unchanged);
  const doubt = ({ node: host, cause }) => {
    const what = cause === "earlier_release" ? "is of an earlier release, and ignores this" : "has not confirmed this, and may not honour it yet";
    return make("span", "warn", `${host ? `The daemon on ${host}` : "Another daemon"} ${what}.`);
  };
  return [done, ...unconfirmed.map(doubt)];
}

/** The pauses that keep a name or a member from being granted. */
const pausesOver = (name, member) => [...pausesOf(name), ...memberPauses(name, member)];
const isSamePause = (one, other) => ["name", "member", "reason"].every((field) => one[field] === other[field]);
const endOf = (hours) => (hours ? Date.now() + hours * HOUR_MS : undefined);
const untilText = (until) => `until ${until ? clock(until) : "somebody resumes it"}`;

function pauseWarning(pause) {
  const others = pausesOver(pause.name, pause.member);
  const same = others.find((other) => isSamePause(other, pause));
  if (same) return `This replaces the pause by ${same.by}, which has the same reason and lasts ${untilText(same.until_unix_ms)}.`;
  return others.length ? `It is already ${pauseText(others[0])}. That stays in force.` : "";
}

const pauseWords = (name, member, { reason, hours }, ...more) =>
  ["pause", ...adminServer(), ...withMember(name, member, ...reasonOption(reason), ...(hours ? ["--until", `${hours}h`] : []), ...more)];

const pausing = (name, member) => ({
  effect: "Jobs that hold it finish. New ones wait, on all hosts.",
  fields: { reason: "", hours: "" },
  warning: ({ reason }) => pauseWarning({ name, member, reason }),
  words: (values) => pauseWords(name, member, values),
  run({ reason, hours }) {
    const until = endOf(hours);
    return configure({ do: "pause", name, member, reason, until_unix_ms: until }, `${subjectOf(name, member)} is paused ${untilText(until)}.`);
  },
});

const identitiesIn = (text) => text.split(",").map((one) => one.trim());

const reserving = (name, member) => ({
  effect: "Jobs that hold it finish. After that, only jobs with one of these identities get it.",
  fields: { reason: "", allow: "me", hours: "" },
  warning: ({ reason }) => pauseWarning({ name, member, reason }),
  words: (values) => pauseWords(name, member, values, ...identitiesIn(values.allow).flatMap((one) => ["--allow", resolved(one)])),
  run({ reason, allow: text, hours }) {
    const [until, allow] = [endOf(hours), identitiesIn(text)];
    if (allow.some((one) => resolved(one) !== resolved("me"))) this.right = "configure";
    const done = `${subjectOf(name, member)} is reserved for ${allow.map(resolved).join(", ")} ${untilText(until)}.`;
    return configure({ do: "reserve", name, member, reason, allow, until_unix_ms: until }, done);
  },
});

const resolved = (identity) => (identity === "me" && visitor.identity) || identity;

/** Ends the one pause that the visitor sees, and none that somebody has added since. */
function resuming(pause) {
  const { name, member, reason } = pause;
  const word = pause.allow ? "reservation" : "pause";
  return {
    effect: `It is ${pauseText(pause)}. This ends that ${word}${isPattern(name) ? " for all names that match" : ""}, and waiting jobs may start at once.`,
    words: () => ["resume", ...adminServer(), ...withMember(name, member, ...reasonOption(reason))],
    async run() {
      const report = await configure({ do: "lift", name, member, reason }, `The ${word} has ended.`, `The ${word} had already ended.`);
      const others = pausesOver(name, member).filter((other) => !isSamePause(other, pause));
      return [...report, ...others.map((other) => make("span", "warn", `It is still ${pauseText(other)}.`))];
    },
  };
}

const resizing = ({ name, size: before }) => ({
  effect: "If the pool shrinks, running jobs finish.",
  fields: { size: before },
  run: ({ size }) => configure({ do: "set", name, size: Number(size) }, `${shownName(name)} has the size ${number(Number(size))}.`),
});

/** Labels from lines such as `board=rpi4`. A line without a value means `true`. */
function labelsIn(text) {
  const pair = (line) => /^([^=]*)(?:=(.*))?$/s.exec(line).slice(1).map((half = "true") => half.trim());
  return Object.fromEntries(text.split("\n").filter((line) => line.trim()).map(pair));
}

/** The labels whose lines were edited. The others are left out, so they keep their spaces. */
function labelChanges(before, text) {
  const lines = text.split("\n");
  const oldLines = Object.entries(before).map(labelText);
  // An empty value removes a label.
  const removed = Object.entries(before).filter((label) => !lines.includes(labelText(label))).map(([key]) => [key, ""]);
  return { ...Object.fromEntries(removed), ...labelsIn(lines.filter((line) => !oldLines.includes(line)).join("\n")) };
}

const adding = (name) => ({
  effect: "Waiting jobs can get it at once.",
  fields: { member: "", labels: "" },
  run({ member, labels }) {
    if (membersOf(name).get(member)?.isRemoved === false) throw new Error(`The pool already has a member ${member}.`);
    return configure({ do: "set", name, members: [{ name: member, labels: labelsIn(labels) }] }, `${member} is a member of ${shownName(name)}.`);
  },
});

const labelling = (name, member, before) => ({
  effect: "Jobs choose members by their labels. A running job keeps its member.",
  fields: { labels: Object.entries(before).map(labelText).join("\n") },
  run({ labels: text }) {
    if (membersOf(name).get(member)?.isRemoved !== false) throw new Error("The member has been removed meanwhile.");
    const labels = labelChanges(before, text);
    return configure({ do: "set", name, members: [{ name: member, labels }] }, `${subjectOf(name, member)} has its new labels.`);
  },
});

const removing = (name, member) => ({
  effect: "A job that holds it finishes, and its labels are forgotten. To take it out for a while, pause it instead.",
  isHarsh: true,
  run: () => configure({ do: "remove", name, members: [member] }, `${member} is no longer a member of ${shownName(name)}.`),
});
