// What is known of locks. Moments take the place of ages.

function take(event) {
  if (event.reset) coming = new Map();
  const into = coming ?? locks;
  for (const lock of event.locks ?? []) into.set(lock.lock, dated(lock));
  for (const name of event.gone ?? []) into.delete(name);
  if (event.more) return;
  if (coming) [locks, coming] = [coming, null];
  unlisted = event.unlisted ?? 0;
  incomplete = event.incomplete ?? "";
  Object.assign(link, { complete: true, pause: PAUSE_MS.least });
  findCrowded();
  findSeveral();
  count();
  readMore();
  changed();
}

/** The numbers at the top are those of the list. */
function count() {
  const all = distinctLocks();
  const held = all.filter((lock) => lock.holders.length || lock.contender).length + unlisted;
  const own = all.filter((lock) => lock.holders.some((holder) => !holder.node)).length;
  put(at("held"), number(held));
  put(at("held-here"), own < held ? `${number(own)} here` : "");
  put(at("waiting"), number(all.reduce((sum, lock) => sum + lock.waiting, 0)));
}

/** The order of a queue: each priority counts as ten minutes of waiting. */
const rankOf = ({ since, priority = 0 }) => since - priority * 600_000;

function dated(lock) {
  const { heard } = link;
  const { holders = [], waiters = [], last_known: last = [] } = lock;
  for (const session of [...holders, ...waiters]) session.since = heard - session.since_ms;
  for (const holder of holders) {
    holder.reserved = lock.reserved?.find((it) => it.session === holder.session && it.node === holder.node && it.node_pid === holder.node_pid);
  }
  const details = new Map(lock.details?.map((it) => [sessionKey(it), it]));
  for (const session of [...holders, ...waiters]) Object.assign(session, details.get(sessionKey(session)));
  // They come daemon by daemon.
  waiters.sort((one, other) => rankOf(one) - rankOf(other));
  for (const session of last) session.seen = heard - (session.seen_ms ?? 0);
  const first = (sessions) => Math.min(...sessions.map((session) => session.since));
  return {
    ...lock, holders, waiters, last,
    delay: lock.delay && { cause: lock.delay.cause, until: heard + lock.delay.left_ms },
    key: lock.lock,
    name: shownName(lock.lock),
    held: first(holders),
    waited: first(waiters),
    waiting: lock.waiters_total ?? waiters.length,
    daemons: [...new Set([...holders, ...last].map(daemonOf))],
    who: holderOf(lock, holders, last),
    text: haystack([lock.lock, shownName(lock.lock)], [...holders, ...waiters, ...last]),
  };
}

/** A session in a few words: what it says of itself, since that is what people know it by. */
function nameOf({ name, user, host, command, session }) {
  return name || (user && host ? `${user}@${host}` : user || host) || command || session;
}

const DELAY_REASONS = new Map([
  ["connection", "its holder's connection broke"],
  ["revoked", "its holder has been told to stop"],
  ["crash", "its holder's daemon died"],
  ["restart", "its holder's daemon is restarting, and the new process has not taken over"],
]);

/** For how much longer a lock delay lasts, rounded up since that is a bound, and why. */
function delayText({ cause, until }) {
  const left = until - now();
  const unit = left > 60_000 ? 60_000 : 1000;
  const length = left > 0 ? `up to ${duration(Math.ceil(left / unit) * unit)} more` : "due to end";
  return `${length}: ${DELAY_REASONS.get(cause) ?? "its holder may still be working"}`;
}

/** The cell that says who holds a lock. A lock delay or a pause takes the place of what the holder does. */
function whoOf({ key, who, delay }) {
  if (delay) return [who[0], `lock delay, ${delayText(delay)}`, who[2], "warn"];
  const [pause] = pausesOf(key);
  if (pause) return [who[0], pauseText(pause), who[2]];
  const hosts = settings.byName.get(key)?.hosts.join(", ");
  return hosts && !who[1] ? [who[0], `only on the hosts ${hosts}`, who[2]] : who;
}

/** A lock that is in use, or has a row for its settings. */
const lockOf = (key) => lockWithAliases(key) ?? settings.idle.get(key);
const listedLocks = () => [...distinctLocks(), ...[...settings.idle.values()].filter(({ key }) => !locks.has(key))];

/** What a request waits for that has only reserved a lock so far. */
const reservedText = ({ waits_for: name }) => `reserved, waits for ${name ? shownName(name) : "another lock"}`;

function holderOf(lock, holders, last) {
  if (holders.length) {
    const others = (lock.holders_total ?? holders.length) - 1;
    const first = holders.find((holder) => !holder.reserved) ?? holders[0];
    const what = first.reserved ? reservedText(first.reserved) : others && addressIn(first.note) ? "" : doing(first);
    return [nameOf(first) + (others ? ` and ${number(others)} more` : ""), what, first.identity];
  }
  if (lock.delay) return [last.length ? `last known: ${nameOf(last[0])}` : "unknown", ""];
  if (lock.contender) return ["another program or host", "it does not say who it is"];
  if (last.length) return [`last known: ${nameOf(last[0])}`, "its daemon has gone"];
  return [lock.isIdle ? "nobody" : "nobody yet", ""];
}

function tagOf({ key, pool, holders, holders_total: total }) {
  const [[holder], hasMore] = [holders, total > holders.length];
  const size = pool?.size || sizeOf(settings.byName.get(key));
  if (pool || (size && !holder)) return `${number(pool?.in_use ?? 0)}${size ? ` of ${number(size)}` : " in use"}`;
  if (holder?.mode === "shared") return "shared";
  if (holder?.mode !== "slots") return "";
  const taken = holders.reduce((sum, { taken }) => sum + (taken?.length ?? 1), 0);
  return `${hasMore ? "over " : ""}${taken} of ${many(holder.slots, "slot")}`;
}

function haystack(words, sessions) {
  const told = sessions.flatMap((s) => [s.session, s.identity, s.name, s.note, s.host, s.command, s.user, s.node ?? here, s.peer]);
  return [...words, ...told].filter(Boolean).join("\n").toLowerCase();
}
