// The members of pools. A key is a pool and a member, as in `rig/rig2`: no lock name has a slash.

const memberKey = (pool, member) => `${pool}/${member}`;
const splitMemberKey = (key) => /^([^/]*)\/?(.*)$/s.exec(key).slice(1);

/** The members of each pool's settings, kept until the pool's lock changes. */
const knownMembers = new WeakMap();

/** A pool's members by their names, and those that are still held after they were removed. */
function membersOf(pool) {
  const [named, lock, isDoubtful] = [settings.byName.get(pool), locks.get(pool), Boolean(incomplete || unlisted)];
  if (!named?.members.length) return new Map();
  const known = knownMembers.get(named);
  if (known && known.lock === lock && known.isDoubtful === isDoubtful) return known.members;
  const holders = new Map(lock?.holders.flatMap((holder) => (holder.members ?? []).map((name) => [name, holder])));
  const inUse = new Set([...holders.keys(), ...(lock?.pool?.members_in_use ?? [])]);
  // A holder in another mode has the whole pool.
  const isAllInUse = lock?.holders.some(({ mode }) => mode !== "pool");
  // A list names only so many members in use.
  const isUnknown = isDoubtful || (lock?.pool?.in_use ? lock.pool.in_use > inUse.size : lock?.contender || lock?.delay);
  const [members, poolName, [poolPause]] = [new Map(), shownName(pool), pausesOf(pool)];
  const add = ({ name, labels, words = name.toLowerCase() }, isRemoved) => {
    const [holder, pauses] = [holders.get(name), memberPauses(pool, name)];
    const pause = pauses.find(({ allow }) => !allow) ?? pauses[0] ?? poolPause;
    const use = inUse.has(name) || isAllInUse ? "in use" : pause ? (pause.allow ? "reserved" : "out of service") : isUnknown ? "not known" : "free";
    const text = `${words}\n${use}\n${holder || pause ? haystack([pause && pauseText(pause)], holder ? [holder] : []) : ""}`;
    const mayBeHeld = use === "in use" || isUnknown;
    members.set(name, { key: memberKey(pool, name), pool, poolName, name, labels, isRemoved, holder, mayBeHeld, pauses, pause, use, text, order: members.size });
  };
  for (const member of named.members) add(member, false);
  for (const name of inUse) if (!members.has(name)) add({ name }, true);
  knownMembers.set(named, { lock, isDoubtful, members });
  return members;
}

const listedMembers = () => settings.pools.flatMap(({ name }) => [...membersOf(name).values()]);

function memberOf(key) {
  const [pool, member] = splitMemberKey(key);
  return membersOf(pool).get(member);
}

/** The cell that says who has a member. */
function userOf({ holder, pause, use }) {
  if (holder) return [nameOf(holder), doing(holder), holder.identity];
  if (use === "reserved") return [`for ${pause.allow.join(", ")}`, pause.reason];
  return [use, pause?.reason, "", use === "free" ? "good" : ""];
}

/** Why the state of some members is not known. */
function memberDoubt() {
  const isCut = ({ name }) => locks.get(name)?.pool?.in_use > locks.get(name)?.pool?.members_in_use?.length;
  const cut = settings.pools.find(isCut);
  return incomplete || settings.failure || (cut && `${shownName(cut.name)} has more members in use than the daemon lists by name`);
}

/** What makes a line for each member in the details of a pool. */
function memberLines(pool) {
  const all = [...membersOf(pool).values()];
  // What is folded away should be what needs no attention.
  if (all.length > LINES_MAX) all.sort(by(({ pauses, use }) => (pauses.length ? 0 : use === "in use" ? 1 : 2)));
  return all.map((member) => () => {
    const { name, holder, pauses, pause, isRemoved } = member;
    const labels = labelsText(member.labels);
    const more = [isRemoved && "removed from the pool", pauses.length && make("bdi", "warn", pauseText(pause)), labels && make("bdi", "labels", labels)];
    const about = facts([["Member", leadsTo(name, "members", member.key)], ["Labels", labels]]);
    const above = [memberActions(member), ...pauses.map(aboutPause), about];
    if (holder) return holderLine(holder, { lead: name, more, above, below: kickCommand(holder) });
    return line(`member ${name}`, { lead: name, who: make("span", "nobody", member.use), time: make("time"), more, content: above });
  });
}

function aboutMember(member) {
  const { pool, holder, pauses, use, isRemoved } = member;
  return [
    memberActions(member),
    ...[...pausesOf(pool), ...pauses].map(aboutPause),
    facts([["Pool", leadsTo(member.poolName, "locks", pool)], ["State", use + (isRemoved ? ", and removed from the pool" : "")], ["Labels", labelsText(member.labels)]]),
    ...(holder ? part("Held by", ...lines("holders", [() => holderLine(holder, { lead: "", isOpen: true })])) : []),
  ];
}
