// One lock, or one session.

/** The times in the details, each with what makes its text. */
let ages = [];
let detailed = null;
/** The lines and lists of the details that the visitor has opened or closed. */
let opened = new Map();

function since(moment) {
  const time = make("time", "", age(moment));
  time.title = `since ${clock(moment)}`;
  ages.push([time, () => age(moment)]);
  return time;
}

function facts(pairs) {
  const list = make("dl");
  for (const [term, value, kind] of pairs) {
    if (value != null && value !== "") list.append(make("dt", "", term), make("dd", kind, value));
  }
  return list;
}

function part(title, ...content) {
  return content.length ? [make("h3", "", title), ...content] : [];
}

/** A button that leads to the details of something else. */
function leadsTo(text, view, key) {
  const button = make("button", "", text);
  button.type = "button";
  button.dataset.focus = `${view} ${key}`;
  button.onclick = () => look(view, key);
  return button;
}

function leadsToMembers({ name }) {
  const button = leadsTo("Search the members", "members");
  button.className = "fold";
  button.onclick = () => look("members", null, state.node, `${name}/ `);
  return button;
}

function beyond(total, shown) {
  return total > shown ? [make("p", "hint", `and ${number(total - shown)} more`)] : [];
}

function aboutDelay(delay) {
  const text = () => `Lock delay, ${delayText(delay)}.`;
  const line = make("p", "warn", text());
  ages.push([line, text]);
  return part("Closed", line, make("p", "hint", "The lock stays closed until its holder has had the time to stop its work."));
}

function aboutLock(lock) {
  const { key, holders, last } = lock;
  const hosts = settings.byName.get(key)?.hosts.join(", ");
  const lastKnown = last.map((session) => () => holderLine(session, { isOpen: last.length === 1 }));
  const policy = policyText(settings.byName.get(key));
  const top = [lockActions(key), ...pausesOf(key).map(aboutPause)];
  if (isPattern(key)) return top;
  return [
    ...top,
    ...aboutTrouble(key),
    ...(settings.failure ? [make("p", "hint warn", settings.failure)] : []),
    ...(hosts ? [make("p", "hint", `Only on the hosts ${hosts}.`)] : []),
    ...(policy ? [make("p", "hint", policy)] : []),
    ...(lock.delay ? aboutDelay(lock.delay) : []),
    ...(lock.contender && !holders.length && !lock.delay && !lock.pool?.in_use
      ? part("Held by", make("p", "", "Another program, or a daemon that does not say for whom. On this host, lslocks(8) finds its process."))
      : []),
    ...aboutHolders(lock),
    ...part(`Last known holders. Their daemon has gone${lock.delay ? "" : ", and their locks with it"}`, ...lines("last", lastKnown)),
    ...aboutQueue(lock),
  ];
}

function aboutHolders(lock) {
  const { key, holders, holders_total: holding = holders.length } = lock;
  const named = settings.byName.get(key);
  const isPool = Boolean(lock.pool || sizeOf(named));
  const inUse = tagOf(lock).replace(/\d$/, "$& in use");
  // Its name means all of its holders, or a session if it looks like one.
  const whom = isPool || holding > 1 || isSessionName(key) ? null : key;
  const isOpen = holding === 1 && !isPool && holders[0]?.mode !== "slots";
  const lead = (session) => (session.mode === "pool" && lock.pool?.size > LANES_MAX ? number(session.take ?? 1) : undefined);
  const holder = (session) => () => holderLine(session, { lead: lead(session), above: holding > 1 ? [sessionActions(session)] : [], below: kickCommand(session, whom), isOpen });
  if (named?.members.length) {
    const [ofAll, ofUnnamed] = [holders.filter(({ mode }) => mode !== "pool"), holders.filter(({ mode, members }) => mode === "pool" && !members)];
    const all = [...ofAll.map(holder), ...memberLines(key), ...ofUnnamed.map(holder)];
    return part(`Members, ${inUse}`, ...lines("holders", all), ...(all.length > LINES_MAX ? [leadsToMembers(lock)] : []));
  }
  const title = holders.length && holders.every(({ reserved }) => reserved) ? "Reserved by"
    : isPool ? `Pool, ${inUse}` : { shared: "Held, shared with others", slots: `Held, ${tagOf(lock)}` }[holders[0]?.mode] ?? "Held by";
  const listed = holders.reduce((sum, session) => sum + weightOf(session), 0);
  const rest = lock.pool?.in_use > listed ? [make("p", "hint", `Holders that are not listed have ${number(lock.pool.in_use - listed)} more.`)] : beyond(holding, holders.length);
  return part(title, ...lines("holders", holders.map(holder)), ...rest, ...(isPool && !holders.length && !rest.length ? [make("p", "", "Nobody holds it.")] : []));
}

function aboutQueue({ waiters, waiting, waiters_on_other_hosts: far }) {
  if (!waiting) return part("Waiting", make("p", "", "Nobody."));
  const where = far ? `, ${number(far)} on ${far > 1 ? "other hosts" : "another host"}` : "";
  const doubt = waiters.some(({ place, place_max }) => !place || place_max) ? [make("p", "hint", "Some places are not known exactly.")] : [];
  const queue = lines("queue", waiters.map((session) => () => waiterLine(session)), LINES_MAX / 2);
  return part(`${many(waiting, "request")} waiting${where}`, ...queue, ...beyond(waiting, waiters.length), ...doubt);
}

function aboutSession(session) {
  const isIt = (one) => !one.node && one.session === session.key;
  const has = (list) => {
    const link = (lock) => make("li", "", ...dotted([make("bdi", "", leadsTo(lock.name, "locks", lock.key)), lock[list].find(isIt).why]));
    const some = distinctLocks().filter((lock) => lock[list].some(isIt)).slice(0, 100);
    return some.length ? [make("ol", "links", ...some.map(link))] : [];
  };
  const certain = [["Connected", clock(session.since)], ["From", session.peer], ["By", session.transport], ["Speaks", session.dialect], ["Locks", session.locks]];
  return [
    sessionActions(session),
    card(session, certain),
    ...part("Holds, for longer than a second", ...has("holders")),
    ...part("Waits for", ...has("waiters")),
    ...kickCommand(session),
  ];
}

/**
 * The details of a name that has no row. A member gets no buttons here, since they would act on a
 * lock of its name.
 */
function aboutUnlisted(key, missing) {
  const isMember = settings.pools.some(({ name }) => membersOf(name).has(key));
  if (state.view !== "locks") return [make("p", "", missing)];
  const canAct = settings.text && !isMember && (isName(key) || isPattern(key));
  const sentence = isPattern(key) ? "This pattern stands for all names that match it." : missing;
  return [...(canAct ? [lockActions(key)] : []), ...pausesOf(key).map(aboutPause), ...aboutTrouble(key), ...(isMember && isName(key) ? [] : [make("p", "", sentence)])];
}

function showDetail() {
  const isOpen = state.open && cursor.key != null;
  at("detail").hidden = !isOpen;
  document.body.toggleAttribute("data-open", isOpen);
  if (!isOpen) {
    detailed = null;
    return;
  }
  const view = views[state.view];
  const item = view.item(cursor.key);
  const missing = link.known ? view.gone : "Connecting to the daemon.";
  const besides = [missing, explanationVersion(), memberUsage.version, node?.socket, state.period, incomplete, settings.failure, troubleOf(cursor.key), jobs.byKey?.get(cursor.key)?.status, hasSeveral, ...crowded].join();
  if (detailed && !detailed.isOld && detailed.item === item && detailed.key === cursor.key && detailed.besides === besides && detailed.named === settings.byName) {
    for (const [time, text] of ages) put(time, text());
    return;
  }
  // A button that is replaced while it is pressed gets no click.
  if (detailed?.key === cursor.key && !detailed.isOld && at("detail-body").querySelector(":is(a, button):active")) return;
  ages = [];
  if (detailed?.key !== cursor.key) [at("detail").scrollTop, opened] = [0, new Map()];
  detailed = { key: cursor.key, item, besides, named: settings.byName };
  put(at("detail-title"), view.title?.(cursor.key) ?? shownName(cursor.key));
  // Whoever is at a button or a line stays at it.
  const idOf = (element) => element.dataset.focus ?? element.ariaLabel ?? element.href;
  const focused = at("detail-body").contains(document.activeElement) && idOf(document.activeElement);
  const content = item ? view.about(item) : aboutUnlisted(cursor.key, missing);
  // The explanation comes late, and must not move the buttons.
  at("detail-body").replaceChildren(...content.toSpliced(content[0]?.matches(".actions") ? 1 : 0, 0, ...drawExplanation(cursor.key)));
  if (focused) [...at("detail-body").querySelectorAll("a, button, summary")].find((one) => idOf(one) === focused)?.focus({ preventScroll: true });
  const [name, member] = state.view === "members" ? splitMemberKey(cursor.key) : [cursor.key];
  showPast(view.hasPast && isName(name) ? name : null, member);
}
