// What each list has.

const HOUR_MS = 3600000;
const shows = {
  all: () => true,
  waited: (lock) => lock.waiting > 0,
  long: (lock) => now() - lock.held > HOUR_MS,
  paused: (lock) => pauseFlag(lock.key) !== "",
};
const by = (value) => (a, b) => (value(a) < value(b) ? -1 : value(a) > value(b) ? 1 : 0);
const flagsOf = (key, trouble = troubleOf(key)) => [trouble, pauseFlag(key)].filter(Boolean).join(", ");
const age = (since) => (Number.isFinite(since) ? duration(now() - since) : "");

/**
 * Each column: its title, how it is sorted at first, its main text, more of it, a tag, the weight of what it says,
 * and a flag for a pause or a failure; and whether the largest number comes first.
 */
const views = {
  locks: {
    label: "Locks", kind: "", first: "amount",
    columns: {
      name: ["Lock", by((lock) => lock.name), (lock) => [lock.name, "", tagOf(lock), "", flagsOf(lock.key)]],
      who: ["Held by", by((lock) => lock.who[0].toLowerCase()), whoOf],
      node: ["Daemon", by((lock) => lock.daemons.join()), (lock) => placeOf(lock.daemons)],
      time: ["Held for", by((lock) => lock.held), (lock) => [age(lock.held)], true],
      amount: ["Waiting", by((lock) => lock.waited), (lock) => [lock.waiting ? number(lock.waiting) : "", age(lock.waited)], true],
    },
    items: listedLocks,
    missing: () =>
      link.known && !incomplete
        ? ["No lock is held now. Take one in a shell, and it is here after a second:", "run", ...server(), "backup", "--", "sleep", "60"]
        : [incomplete ? "No lock is known." : "Connecting to the daemon."],
    doubt: () => incomplete || settings.failure,
    total: (count) => many(count, "lock") + (unlisted ? `, and ${number(unlisted)} that are not shown` : ""),
    item: lockOf,
    about: aboutLock,
    hasPast: true,
    gone: "Nobody holds it or waits for it now.",
    extent: () => `Locks that are held or waited for longer than a second${throughAll()}; pools; and names with pauses or hosts.`,
  },
  members: {
    label: "Members of pools", kind: "plain members", first: "amount",
    columns: {
      name: ["Member", (a, b) => naturally(a.name, b.name), (member) => [member.name, "", "", "", member.pause && pauseWord(member.pause)]],
      who: ["Held by", by(({ holder, use }) => (holder ? ` ${nameOf(holder)}` : use)), userOf],
      node: ["Labels", by((member) => (member.labelsText ??= labelsText(member.labels))), (member) => [labelsText(member.labels)]],
      time: ["Held for", by(({ holder }) => holder?.since ?? Infinity), ({ holder }) => [age(holder?.since)], true],
      amount: ["Pool", (a, b) => (a.pool === b.pool ? a.order - b.order : naturally(a.poolName, b.poolName)), (member) => [member.poolName]],
    },
    items: listedMembers,
    missing: () =>
      settings.text ? ["No pool has members. This makes one:", "pool", "set", ...adminServer(), "rig", "rig1,rig2"] : [settings.failure || "Reading the pools."],
    doubt: memberDoubt,
    total: (count) => many(count, "member"),
    item: memberOf,
    title: (key) => subjectOf(...splitMemberKey(key)),
    about: aboutMember,
    hasPast: true,
    gone: "This member is not among those that are shown.",
    extent: () => "The members of all pools. Search for a name, a label, a holder, or a state such as free or reserved.",
  },
  jobs: {
    label: "Jobs that run only so often", kind: "plain jobs", first: "amount",
    columns: {
      name: ["Job", by((job) => job.name), (job) => [job.name, job.onceFor ? `for ${job.onceFor}` : "", "", "", pauseFlag(job.key)]],
      who: ["Last run", by((job) => lastRun(job).order), (job) => [lastRun(job).text, [lastRun(job).more, recentIncidents(job)].filter(Boolean).join("; "), "", lastRun(job).weight]],
      node: ["On host", by((job) => job.host ?? ""), (job) => [job.host]],
      time: ["Began", by((job) => -job.began), (job) => [`${age(job.began)} ago`], true],
      amount: ["Due again", (a, b) => urgency(a) - urgency(b) || a.due - b.due, (job) => [dueAgain(job).text, "", "", dueAgain(job).weight]],
    },
    items: () => jobs.list,
    missing: () =>
      jobs.asked && !jobs.failure
        ? ["No scheduled job is on record. This one runs once a day, on whichever host starts it first:",
          "run", ...server(), "--once-per", "1d", "nightly", "--", "./backup.sh"]
        : [jobs.failure || "Asking when jobs ran."],
    total: (count) => (jobs.more ? `the first ${number(count)} jobs` : many(count, "job")),
    doubt: () => jobs.failure,
    item: (key) => jobs.byKey?.get(key),
    about: aboutJob,
    hasPast: true,
    gone: "This job is not among those that are shown.",
    extent: () => `Commands that ran with --once-per or --once-for${throughAll()}. Those that failed or are late come first.`,
  },
  history: {
    label: "How much each name was used", kind: "plain usage", first: "time",
    columns: {
      name: ["Lock", by((one) => one.name), (one) => [one.name, "", "", "", flagsOf(one.key, one.failed && `${number(one.failed)} failed`)]],
      who: ["Top users", by((one) => one.who), (one) => [one.who]],
      node: ["Runs", by((one) => -one.runs), (one) => [number(one.runs)], true],
      time: ["Busy", by((one) => -one.busy), (one) => [shareText(one.busy)], true],
      amount: ["Longest wait", by((one) => -(one.wait_max_ms ?? 0)), (one) => [one.wait_max_ms >= 1000 ? duration(one.wait_max_ms) : ""], true],
    },
    items: () => (usage.period === state.period ? usage.list : []),
    missing: () => [usage.period === state.period ? usage.failure || "Nothing was held for a second or longer in this period." : "Reading the history."],
    total: (count) => (usage.more ? `the first ${number(count)} names` : many(count, "name")),
    doubt: () => usage.failure,
    item: (key) => usage.byKey.get(key),
    about: aboutUsage,
    hasPast: true,
    gone: "This name is not among those that are shown.",
    extent: () => `Holds and waits of a second or longer${throughAll()}.`,
  },
  sessions: {
    label: "Sessions of this daemon", kind: "plain", first: "name",
    columns: {
      name: ["Session", by((session) => parseInt(session.key.slice(2), 16)), (session) => [session.key]],
      who: ["Says of itself", by((session) => nameOf(session).toLowerCase()),
        (session) => [...(nameOf(session) === session.key ? ["", "nothing"] : [nameOf(session), doing(session)]), session.identity]],
      node: ["Transport", by((session) => session.transport), (session) => [session.transport]],
      time: ["Connected for", by((session) => session.since), (session) => [age(session.since)], true],
      amount: ["Locks", by((session) => -session.locks), (session) => [session.locks ? number(session.locks) : "none"], true],
    },
    items: () => sessions.list,
    missing: () => [sessions.failure || (sessions.asked ? "No sessions." : "Asking for the sessions.")],
    doubt: () => sessions.failure,
    total: (count) => (sessions.more ? `the first ${number(count)} sessions` : many(count, "session")),
    item: (key) => sessions.list.find((session) => session.key === key),
    about: aboutSession,
    gone: "This session is not among those that are shown.",
    extent: () => "Sessions of the daemon that serves this page.",
  },
  daemons: {
    label: "Daemons of the lock directory", kind: "plain daemons", first: "who",
    columns: {
      name: ["Host", by((daemon) => daemon.node), (daemon) => [daemon.node, daemon.pid ? `pid ${daemon.pid}` : "", daemon.here && hasSeveral ? "here" : ""]],
      who: ["Health", by((daemon) => daemon.order), healthOf],
      node: ["Waiting", by((daemon) => -daemon.waiters), (daemon) => [daemon.waiters ? number(daemon.waiters) : ""], true],
      time: ["Release", by((daemon) => daemon.version ?? ""), (daemon) => [releaseOf(daemon), "", "", daemon.version ? "" : "warn"]],
      amount: ["Holds", by((daemon) => -daemon.locks), (daemon) => [daemon.locks ? many(daemon.locks, "lock") : ""], true],
    },
    items: () => daemons.list,
    missing: () => [daemons.failure || "Looking for the daemons."],
    doubt: () => daemons.failure,
    total: (count) => many(count, "daemon"),
    item: (key) => daemons.list.find((daemon) => daemon.key === key),
    title: (key) => (key.includes("#") ? daemonName(key.replace(/\?\d*$/, "?"), true) : key),
    about: aboutDaemon,
    gone: "This daemon is not among those that are shown.",
    extent: () =>
      hasSeveral
        ? "Daemons that use the lock directory, and those that died with locks in the last day. Those in trouble come first."
        : "The daemon that serves this page.",
  },
};
