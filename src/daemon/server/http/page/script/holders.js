// Holders and waiters in the details of a lock: a line for each, which opens to all that is known.

/** What is certain of a session stands apart from what it says. */
function card(session, certain) {
  const { name, user, host, pid, command, note } = session;
  const claims = facts([["Name", name], ["User", user], ["Host", host], ["Process", pid], ["Command", command], ["Note", noteOf(note)]]);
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
  // Screen readers do not find a link inside a summary, so it stands beside it.
  const url = addressIn(session?.note);
  return make("li", "", details, url && Object.assign(linkTo(url, "follow", "↗"), { ariaLabel: `Open ${url.href}` }));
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

function holderLine(session, { lead = slotsText(session), more = [], above = [], below = [], isOpen }) {
  const { fence, seen } = session;
  const state = session.reserved && reservedText(session.reserved);
  const certain = [
    ["State", state],
    ["Session", session.session],
    ["Daemon", hasSeveral ? daemonName(daemonOf(session), session.node ? true : undefined) : null],
    seen ? ["Last seen", clock(seen)] : ["Since", clock(session.since)],
    ["Fence", fence],
    ["Slots", slotsText(session)],
    ["Members", session.members?.join(", ")],
  ];
  const time = seen ? make("time", "", `for ${duration(session.since_ms)}`) : since(session.since);
  const content = [...above, card(session, certain), ...below];
  // Labels must not push an address out of sight.
  const parts = addressIn(session.note) ? activityOf(session, shortAddress).toSpliced(1, 0, ...more) : [...more, ...activityOf(session)];
  return line(`holder ${lead} ${sessionKey(session)}`, { lead, session, time, more: [state, ...parts], content, isOpen });
}

function waiterLine(session) {
  const lead = [session.place ?? "?", session.place_max].filter(Boolean).join("–");
  const take = session.take ?? 1;
  const wants = { shared: "it shared", slots: many(take, "slot"), pool: selectionText(session) }[session.mode];
  const more = [wants && `wants ${wants}`, session.priority && `priority ${session.priority}`, ...activityOf(session, shortAddress)];
  const certain = [["Session", session.session], ["Daemon", hasSeveral ? daemonName(daemonOf(session)) : null], ["Since", clock(session.since)]];
  return line(`waiter ${sessionKey(session)}`, { lead, session, time: since(session.since), more, why: session.why ?? "the reason is not known", content: [sessionActions(session), card(session, certain)] });
}

/** So many lines of a list are drawn until the visitor asks for all. */
const LINES_MAX = 10;
/** No list has more lines than this, since each change draws all of them again. */
const LINES_UNFOLDED_MAX = 200;

/** A list from functions that make its lines. */
function lines(id, makers, most = LINES_MAX) {
  const isFolded = makers.length > most + 1 && !opened.get(id);
  const list = make("ol", `lines ${id}`, ...makers.slice(0, isFolded ? most : LINES_UNFOLDED_MAX).map((maker) => maker()));
  if (makers.length <= most + 1) return makers.length ? [list] : [];
  const count = `${makers.length > LINES_UNFOLDED_MAX ? `${LINES_UNFOLDED_MAX} of` : "all"} ${number(makers.length)}`;
  const button = make("button", "fold", isFolded ? `Show ${count}` : "Show fewer");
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
