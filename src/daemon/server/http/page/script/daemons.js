// Daemons. A key is a host and a process, which is left out for this daemon: `db1#4711`, `db1#`.

const daemonOf = ({ node: host, node_pid: pid }) => (host == null ? `${here}#` : `${host}#${pid ?? "?"}`);
const hostOf = (daemon) => daemon.slice(0, daemon.lastIndexOf("#"));
const processOf = (daemon) => (daemon.endsWith("#") ? "here" : `pid ${daemon.slice(daemon.lastIndexOf("#") + 1)}`);
/** The hosts that have several daemons, which only their processes tell apart. */
let crowded = new Set();
/** A daemon, as `distrilock who` names it. */
const daemonName = (daemon, isExact = crowded.has(hostOf(daemon))) => hostOf(daemon) + (isExact ? ` (${processOf(daemon)})` : "");

/** The daemons of a lock. If there is one, its process stands apart, and is never cut off. */
function placeOf(daemons) {
  if (daemons.length !== 1) return [daemons.map((daemon) => daemonName(daemon)).join(", ")];
  return [hostOf(daemons[0]), crowded.has(hostOf(daemons[0])) ? processOf(daemons[0]) : ""];
}

function findCrowded() {
  const first = new Map();
  crowded = new Set();
  for (const daemon of [...locks.values()].flatMap((lock) => lock.daemons)) {
    const host = hostOf(daemon);
    if (first.has(host) && first.get(host) !== daemon) crowded.add(host);
    else first.set(host, daemon);
  }
}

const DAEMONS_MS = 5000;
let daemons = { list: [], failure: "", asked: false };

/** Whether another daemon of the lock directory is known. Until then, the page speaks of only one. */
let hasSeveral = false;

function findSeveral() {
  // The daemons are seldom read, and not every visitor may read them. So the locks count too.
  const isShared = ({ holders, waiters, last }) => [...holders, ...waiters, ...last].some((session) => session.node != null);
  hasSeveral = daemons.list.length > 1 || [...locks.values()].some(isShared);
  document.body.toggleAttribute("data-several", hasSeveral);
}

const throughAll = () => (hasSeveral ? ", through all daemons of the lock directory" : "");

/** For each state of a daemon: its word, its weight, and what it means. The worst come first. */
const DAEMON_STATES = new Map([
  ["failing", ["Storage fails", "bad", "It grants nothing, since it cannot use the lock directory."]],
  ["silent", ["Silent", "bad", "Its process exists, but it has not renewed its board in time. It may hang, or be cut off from the storage."]],
  ["dead", ["Dead", "bad", "It ended, or lost its lease, while it held locks or waited for them. It stays on this list for a day."]],
  ["restarting", ["Restarting", "warn", "It has handed its locks over, and the next process has not taken them yet."]],
  ["draining", ["Draining", "warn", "It grants nothing new (distrilock drain)."]],
  ["running", ["Running", "good", "Its process exists. Its own page shows whether it has problems."]],
]);
function stateOf(daemon) {
  const worst = daemon.here && daemon.state === "running" && node?.problems?.[0];
  return worst ? [asSentence(worst.impact), "warn", worst.message] : DAEMON_STATES.get(daemon.state) ?? [daemon.state, "", ""];
}
const releaseOf = ({ version }) => version ?? "0.3 or earlier";

async function readDaemons() {
  try {
    const read = await ask("api/v1/daemons");
    const moment = Date.now();
    const list = read.daemons.map((daemon, index) => ({
      ...daemon,
      key: `${daemon.node}#${daemon.here ? "" : daemon.pid ?? `?${index}`}`,
      seen: moment - daemon.seen_ms,
      order: [...DAEMON_STATES.keys()].indexOf(daemon.state),
      text: [daemon.node, daemon.pid, stateOf(daemon)[0], releaseOf(daemon), daemon.server].join("\n").toLowerCase(),
    }));
    daemons = { list, failure: read.incomplete ?? "", asked: true };
  } catch (error) {
    daemons = { ...daemons, failure: error.message };
  }
  findSeveral();
  changed();
}

/** The cell with the health of a daemon. */
function healthOf(daemon) {
  const [text, weight] = stateOf(daemon);
  const more = daemon.error ?? (Number.isFinite(daemon.seen) ? `last seen ${age(daemon.seen)} ago` : "");
  return [text, more, "", weight];
}

function aboutDaemon(daemon) {
  const [text, weight, meaning] = stateOf(daemon);
  const show = make("button", "", "Show its locks");
  show.type = "button";
  show.dataset.focus = "its locks";
  show.onclick = () => look("locks", null, daemon.key);
  return [
    facts([
      ["Health", text, weight], ["Error", daemon.error], ["Last seen", Number.isFinite(daemon.seen) ? clock(daemon.seen) : null],
      ["Release", releaseOf(daemon), daemon.version ? "" : "warn"], ["Host", daemon.node], ["Process", daemon.pid], ["Address", daemon.server],
      ["Locks", daemon.locks ? make("span", "", `${number(daemon.locks)} · `, show) : "none"], ["Waiting", number(daemon.waiters)],
    ]),
    make("p", "hint", daemon.here && daemon.state === "running" ? "It serves this page." : meaning),
    ...(daemon.version ? [] : [make("p", "hint", "This release ignores pools and pauses, and writes no history into the lock directory.")]),
  ];
}
