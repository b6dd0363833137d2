// Lock names as people wrote them (docs/reference/names.md).

const NAME_BYTES_MAX = 251;
const isName = (text) => /^[\w.-]{1,251}$/.test(text);
const RESERVED = /^(_t-.*|__|(__([A-Za-z0-9.-]|_[0-9a-f]{2})+)+|_sha256-[0-9a-f]{64})$/;

/** The text that escapes to exactly this, or null. */
function unescaped(name) {
  if (!/^([A-Za-z0-9.-]|__|_(?!2[d-f]|3[0-9]|[46][1-9a-f]|[57][0-9a])[0-9a-f]{2})+$/.test(name)) return null;
  try {
    return decodeURIComponent(name.replace(/__|_/g, (mark) => (mark === "__" ? "/" : "%")));
  } catch {
    return null;
  }
}

/** The text of which this is the name, or null. A long one ends in a part of its digest. */
function textOf(name) {
  if (!name.startsWith("_t-")) return null;
  const text = unescaped(name.slice(3));
  if (text) return isName(text) && !RESERVED.test(text) ? null : text;
  const long = name.length > NAME_BYTES_MAX - 12 && /^_t-(.+)_-([0-9a-f]{8})[0-9a-f]{24}$/.exec(name);
  const beginning = long && unescaped(long[1]);
  return beginning ? `${beginning}…${long[2]}` : null;
}

function shownName(name) {
  const text = textOf(name);
  if (text) return /^(\/|name:)/.test(text) || isName(text) ? `name:${text}` : text;
  const path = name.startsWith("__") && unescaped(name);
  return path && !/\/\/|\/$/.test(path) ? path : name;
}

/** The name for a command line. A path stays encoded: it may lead elsewhere where the command runs. */
function typedName(name) {
  const text = textOf(name);
  return text && text === unescaped(name.slice(3)) && text === visible(text) && !text.includes(",name:") ? `name:${text}` : name;
}

/** The name under which a path through a link that every host has is locked as well, or this one. */
const presentName = (name) => name.replace(/^__var__run__/, "__run__").replace(/^__var__lock__/, "__run__lock__");

/** The locks, without those whose former name only repeats the sessions of the present one. */
function distinctLocks() {
  const keysOf = (sessions) => sessions.map((one) => `${one.session} ${daemonOf(one)}`);
  const distinct = new Map(locks);
  for (const lock of locks.values()) {
    const present = distinct.get(lock.alias_of ?? presentName(lock.key));
    if (!present || present.key === lock.key || (lock.waiting && !lock.alias_of)) continue;
    if ((lock.contender && !present.contender) || (lock.delay && !present.delay)) continue;
    const shown = new Set(keysOf([...present.holders, ...present.last, ...(lock.alias_of ? present.waiters : [])]));
    if (!keysOf([...lock.holders, ...lock.last]).every((session) => shown.has(session))) continue;
    distinct.delete(lock.key);
    if (lock.waiting) distinct.set(present.key, withWaitersOf(lock, present));
  }
  return [...distinct.values()];
}

/** Whoever waits for an alias waits for the lock. */
const withWaitersOf = (alias, lock) => ({
  ...lock,
  waiters: [...lock.waiters, ...alias.waiters],
  waiting: lock.waiting + alias.waiting,
  waited: Math.min(lock.waited, alias.waited),
});

/** A lock as the list shows it. */
function lockWithAliases(name) {
  const aliases = [...locks.values()].filter((lock) => lock.alias_of === name && lock.waiting);
  return locks.has(name) ? aliases.reduce((lock, alias) => withWaitersOf(alias, lock), locks.get(name)) : undefined;
}
