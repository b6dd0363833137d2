// What became of the lock in the details, through all daemons.

/** The history is read again after this time while the lock changes, and ten times as seldom otherwise. */
const PAST_MS = 3000;
/** Pages of events that are read at a time: some ten thousand events. */
const PAST_PAGES_MAX = 20;
/** Of a history with more events than this, only the last minutes are read again. */
const PAST_FEW = 1000;
const PAST_SETTLED_MS = 5 * MINUTE_MS;
/** How many of the latest events are listed. */
const ENDS_MAX = 32;
const past = { key: null, member: undefined, period: "", read: null, asked: 0, took: 0, changed: 0, isReading: false };

/**
 * Shows the past of a name or of one member below the details, which have just changed; or that of
 * none.
 */
function showPast(key, member) {
  at("past").hidden = key == null;
  if (past.key !== key || past.member !== member || past.period !== state.period) {
    Object.assign(past, { key, member, period: state.period, read: null, asked: 0 });
    timeline.picked = null;
    at("timeline").hidden = true;
    at("ends").replaceChildren();
    put(at("past-doubt"), "");
    put(at("past-extent"), "Reading the history.");
    at("past-command").replaceChildren(...(key == null ? [] : [command("history", ...named(key))]));
  }
  past.changed = Date.now();
  recall();
}

async function recall() {
  const { key, period, asked } = past;
  // Other daemons write their history a little after the change.
  const rest = Math.max(asked - past.changed < 2 * PAST_MS ? PAST_MS : 10 * PAST_MS, 10 * past.took);
  if (key == null || past.isReading || !isLive() || document.hidden || at("detail").hidden || Date.now() - asked < rest) return;
  Object.assign(past, { isReading: true, asked: Date.now() });
  const read = await readEvents(key, periodMs(period || "24h"), past.read).catch((error) => ({ failure: error.message }));
  // Without a history in the lock directory, this daemon still knows its own.
  const own = read.events?.length || past.member ? null : await ask(`api/v1/history?lock=${encodeURIComponent(key)}`).catch(() => null);
  past.isReading = false;
  if (!past.asked) return void recall();
  past.took = Date.now() - past.asked - 1000;
  if (read.events) past.read = read;
  drawPast(read.failure, own);
}

/** The events of a name, with times on the lock directory's clock. Those `before` are kept if they cannot change. */
async function readEvents(key, length, before) {
  const path = `api/v1/history/events?lock=${encodeURIComponent(key)}`;
  const settled = before?.events.length > PAST_FEW && before.now - PAST_SETTLED_MS;
  const [{ first, list, doubts, more }, changes] = await Promise.all([
    askHistory(path, settled ? `since_ms=${settled}` : `age_ms=${length}`, "events"),
    askHistory(`${path}&settings`, `age_ms=${length}`, "changes"),
  ]);
  if (changes.more) doubts.push("only the latest pauses and changes are shown");
  const isKept = ({ ended_at_ms: ended }) => ended < settled && ended > first.now_ms - length;
  const events = [...list, ...(settled ? before.events.filter(isKept) : [])];
  const known = more ? list.at(-1).asked_at_ms : settled ? before.known : first.since_ms;
  const older = settled ? before.older : doubts;
  return { events, changes: changes.list, older, doubts: [...new Set([...older, ...doubts])], known, isCut: more || Boolean(settled && before.isCut), now: first.now_ms, ahead: first.heard - first.now_ms };
}

const eventKey = (event) => `${event.node} ${event.session} ${event.asked_at_ms} ${event.granted_at_ms}`;

/** Reads the events or the summaries of a period, page by page. */
async function askHistory(path, period, member) {
  const asking = (query) => ask(`${path}${path.includes("?") ? "&" : "?"}${query}`);
  const pages = [{ ...(await asking(period)), heard: Date.now() }];
  const [first] = pages;
  while (pages.at(-1).next && pages.length < PAST_PAGES_MAX) {
    pages.push(await asking(`since_ms=${first.since_ms}&until_ms=${first.until_ms}&after=${encodeURIComponent(pages.at(-1).next)}`));
  }
  const all = (name) => pages.flatMap((page) => page[name] ?? []);
  return { first, list: all(member), doubts: [...new Set(all("incomplete"))], more: Boolean(pages.at(-1).next) };
}

function drawPast(failure, own) {
  const { key, member, read } = past;
  const hadMember = ({ members, mode, granted_at_ms: granted }) => members?.includes(member) || (mode !== "pool" && granted != null);
  const events = read?.events.filter((event) => !member || hadMember(event)).map((event) => datedEvent(event, read)) ?? [];
  const isShown = (change) => ["paused", "changed"].includes(change.what) && (!member || (change.member ?? member) === member);
  const changes = read?.changes.filter(isShown).map((change) => datedChange(change, read)) ?? [];
  const spans = [...events, ...changes];
  at("timeline").hidden = !read;
  if (read) {
    const to = read.now + read.ahead;
    // Unless the visitor has chosen one, the period is the shortest that has all events of a day.
    const covers = (period) => spans.length && spans.every(({ asked }) => asked > to - periodMs(period));
    const period = past.period || ["10m", "1h", "6h"].find(covers) || "24h";
    markPeriod(at("past-periods"), period);
    drawTimeline({ key, member, events, changes, period, known: read.known + read.ahead, to });
  }
  const doubts = [failure && `the history could not be read. ${failure}`, read?.isCut && `only the latest ${many(read.events.length, "event")} are shown`];
  const all = [...doubts, ...(read?.doubts ?? [])].filter(Boolean);
  put(at("past-doubt"), all.length ? `Incomplete: ${all.join("; ")}` : "");
  const ends = [...(own?.ends.map(datedEnd) ?? []), ...spans].filter(({ isOpen }) => !isOpen).sort(by((event) => -event.to)).slice(0, ENDS_MAX);
  at("ends").replaceChildren(...(ends.length ? part("Before", make("ol", "", ...ends.map(end))) : []));
  const sinceStart = hasSeveral ? ", through this daemon, since it started" : ", since the daemon started";
  const whose = own?.ends.length ? `${sinceStart} at ${clock(Date.now() - own.since_ms)}` : throughAll();
  const missed = own?.ends.length && own.missed ? ` Of all locks, ${many(own.missed, "event")} are missing, since they were too many.` : "";
  put(at("past-extent"), `Holds and waits of a second or longer${whose}.${missed} In a shell:`);
}

/** An event with moments on the browser's clock. One that was never granted has no `from`. */
function datedEvent(event, { now: moment, ahead }) {
  const { asked_at_ms: asked, granted_at_ms: granted, ended_at_ms: ended } = event;
  return { ...event, id: eventKey(event), asked: asked + ahead, from: granted == null ? null : granted + ahead, to: (ended ?? moment) + ahead, isOpen: ended == null };
}

/** A pause or a change of the settings, in the form of an event. */
function datedChange(change, { now: moment, ahead }) {
  const { lock, what, at_ms: began, ended_at_ms: ended, member, text } = change;
  const isPause = what === "paused";
  const [from, to] = [began + ahead, (isPause ? ended ?? moment : began) + ahead];
  return { change, id: [lock, began, member, text].join(), kind: isPause ? pauseWord(change) : what, members: member && [member], asked: from, from, to, isOpen: isPause && ended == null };
}

/** Whose hold it was, or who changed what and why. */
function headline(event) {
  const { change, kind } = event;
  return !change ? nameOf(event) : kind === "changed" ? `changed by ${change.by}: ${change.text}` : pauseText({ ...change, reason: change.text });
}

const lengthOf = ({ kind, asked, from, to }) => (kind === "changed" ? "" : from == null ? `waited ${duration(to - asked)}` : duration(to - from));

/** An end that this daemon remembers itself, with moments on the browser's clock. */
function datedEnd(event) {
  const to = Date.now() - event.age_ms;
  return { ...event, asked: to - (event.held_ms ?? 0) - event.waited_ms, from: event.held_ms == null ? null : to - event.held_ms, to };
}

/** When a hold or a wait was, how it ended, and what it was for. */
function aboutEvent(event) {
  const { asked, from, to, ended, status, isOpen, change, kind } = event;
  if (kind === "changed") return [clock(from)];
  const isOneDay = new Date(from ?? asked).toDateString() === new Date(to).toDateString();
  const until = isOpen ? "now" : isOneDay ? new Date(to).toLocaleTimeString("en-GB") : clock(to);
  const when = `${clock(from ?? asked)} to ${until}`;
  if (change) return [when, isPattern(change.lock) && `as one of ${change.lock}`, change.ended_by ? `${change.ended} by ${change.ended_by}` : change.ended];
  return [
    when,
    event.replaced && !ended?.includes("replaced") && "replaced",
    status && make("span", "bad", `failed with status ${status}`),
    ended && !(status && isUsualEnd(ended)) && make("bdi", from == null || isUsualEnd(ended) || event.replaced ? "" : "bad", ended),
    from != null && from - asked >= 1000 && `after a wait of ${duration(from - asked)}`,
    ...activityOf(event),
    event.identity && `verified as ${event.identity}`,
  ];
}

function end(event) {
  return make("li", "", make("bdi", "", headline(event)), make("span", "", lengthOf(event)), make("small", "", ...dotted([event.members?.join(", "), ...aboutEvent(event)])));
}

function markPeriod(group, period) {
  for (const button of group.children) button.setAttribute("aria-pressed", button.dataset.period === period);
}
