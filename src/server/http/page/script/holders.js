// Holders and waiters in the details of a lock: a line for each, which opens to all that is known.

/** What is certain of a session stands apart from what it says. */
function card(session, certain) {
  const { name, user, host, pid, command, note } = session;
  const claims = facts([["Name", name], ["User", user], ["Host", host], ["Process", pid], ["Command", command], ["Note", note]]);
  const says = claims.children.length ? "It says of itself, unchecked:" : "It says nothing of itself.";
  return make("div", "card",
    facts([["Identity", session.identity ?? "not verified", session.identity && "verified"], ...certain]),
    make("div", "claims", make("p", "", says), claims));
}

/** A session's line. `id` names it from one drawing to the next, so that it stays open and keeps the focus. */
function line(id, { lead, session, who = make("bdi", "", nameOf(session)), time, more, why, content, isOpen = false }) {
  const summary = make("summary", "line", make("b", "", lead), who, time, make("small", "", ...dotted(more)));
  summary.dataset.focus = id;
  summary.title = summary.lastChild.textContent;
  if (why) summary.append(make("bdi", "why", why));
  const details = make("details", "", summary, ...content);
  details.open = opened.get(id) ?? isOpen;
  summary.onclick = () => void opened.set(id, !details.open);
  return make("li", "", details);
}

/** The slots of a holder, with those that follow each other as a range. */
function slotsText({ taken = [], ranges = taken.map((slot) => [slot, 1]) }) {
  const joined = [];
  for (const [first, count] of ranges.toSorted(by(([slot]) => slot))) {
    if (joined.at(-1)?.[1] === first - 1) joined.at(-1)[1] += count;
    else joined.push([first, first + count - 1]);
  }
  return joined.map(([first, last]) => (last > first ? `${first}–${last}` : first)).join(", ");
}

const sessionKey = (session) => `${session.session} ${daemonOf(session)}`;

function holderLine(session, { lead = slotsText(session), more = [], below = [], isOpen }) {
  const { fence, seen } = session;
  const state = session.reserved && reservedText(session.reserved);
  const certain = [
    ["State", state],
    ["Session", session.session],
    ["Daemon", daemonName(daemonOf(session), session.node ? true : undefined)],
    seen ? ["Last seen", clock(seen)] : ["Since", clock(session.since)],
    ["Fence", fence],
    ["Slots", slotsText(session)],
    ["Members", session.members?.join(", ")],
  ];
  const time = seen ? make("time", "", `for ${duration(session.since_ms)}`) : since(session.since);
  const content = [card(session, certain), ...below];
  return line(`holder ${lead} ${sessionKey(session)}`, { lead, session, time, more: [state, ...more, doing(session)], content, isOpen });
}

function waiterLine(session) {
  const lead = [session.place ?? "?", session.place_max].filter(Boolean).join("–");
  const take = session.take ?? 1;
  const wants = { shared: "it shared", slots: many(take, "slot"), pool: [take > 1 && number(take), labelsText(session.where)].filter(Boolean).join(" with ") }[session.mode];
  const more = [wants && `wants ${wants}`, session.priority && `priority ${session.priority}`, doing(session)];
  const certain = [["Session", session.session], ["Daemon", daemonName(daemonOf(session))], ["Since", clock(session.since)]];
  return line(`waiter ${sessionKey(session)}`, { lead, session, time: since(session.since), more, why: session.why ?? "the reason is not known", content: [card(session, certain)] });
}

/** A line for each member of a pool, and for each that is still held after it was removed. */
function memberLines(lock, { members }) {
  const holders = new Map(lock.holders.flatMap((holder) => (holder.members ?? []).map((name) => [name, holder])));
  // Of a member's pauses, the first ends last.
  const pauses = new Map(memberPauses(lock.key).toReversed().map((pause) => [pause.member, pause]));
  const inUse = new Set([...holders.keys(), ...(lock.pool?.members_in_use ?? [])]);
  const present = new Set(members.map(({ name }) => name));
  const all = [...members, ...[...inUse].filter((name) => !present.has(name)).map((name) => ({ name, isRemoved: true }))];
  // A list names only so many members in use.
  const isUnknown = incomplete || unlisted || (lock.pool ? lock.pool.in_use > inUse.size : lock.contender);
  // What is folded away should be what needs no attention.
  if (all.length > LINES_MAX) all.sort(by(({ name }) => (pauses.has(name) ? 0 : inUse.has(name) ? 1 : 2)));
  return all.map(({ name, labels, isRemoved }) => () => {
    const [holder, pause] = [holders.get(name), pauses.get(name)];
    const more = [isRemoved && "removed from the pool", pause && make("bdi", "warn", pauseText(pause)), labelsText(labels) && make("bdi", "labels", labelsText(labels))];
    const about = facts([["Labels", labelsText(labels)], ["Paused", pause && `${pauseText(pause).slice("paused ".length)}, ${pauseTimes(pause)}`]]);
    const below = [about, ...(pause ? [command("resume", ...adminServer(), ...([lock.key, name].some((one) => one.startsWith("-")) ? ["--"] : []), typedName(lock.key), name)] : [])];
    if (holder) return holderLine(holder, { lead: name, more, below: [...below, ...toKick(holder)] });
    const who = inUse.has(name) ? "in use" : pause ? "out of service" : isUnknown ? "not known" : "free";
    return line(`member ${name}`, { lead: name, who: make("span", "nobody", who), time: make("time"), more, content: below });
  });
}

/** So many lines of a list are drawn until the visitor asks for all. */
const LINES_MAX = 10;

/** A list from functions that make its lines. */
function lines(id, makers, most = LINES_MAX) {
  const isFolded = makers.length > most + 1 && !opened.get(id);
  const list = make("ol", `lines ${id}`, ...makers.slice(0, isFolded ? most : undefined).map((maker) => maker()));
  if (makers.length <= most + 1) return makers.length ? [list] : [];
  const button = make("button", "fold", isFolded ? `Show all ${number(makers.length)}` : "Show fewer");
  button.type = "button";
  button.dataset.focus = id;
  button.ariaExpanded = !isFolded;
  button.onclick = () => {
    opened.set(id, isFolded);
    detailed.isOld = true;
    draw();
  };
  return [list, button];
}

/** How a session can be ended, which only its daemon does. `whom` is what that is to be told. */
function toKick(session, whom) {
  const socket = session.node ? [] : adminServer();
  return [
    make("p", "hint", `To end it, through the Unix socket of the daemon on ${daemonName(daemonOf(session))}:`),
    command("kick", ...socket, ...named(whom ?? `${session.session}@${session.node ?? here}`, "--reason", "it hangs")),
  ];
}
