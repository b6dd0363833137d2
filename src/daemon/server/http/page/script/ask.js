// What this daemon says of itself and of its sessions, over HTTP.

const POLL_MS = 2000;
const FIRST_POLL_MS = 100;
const SAMPLES = 90;
/** Pages of a list that are read at a time: some ten thousand sessions. */
const PAGES_MAX = 40;

async function ask(path) {
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const response = await fetch(path, { cache: "no-store", headers, signal: AbortSignal.timeout(SILENCE_MS) });
  if ((response.status === 401 || response.status === 403) && at("login").hidden) deny(await response.text());
  if (!response.ok) throw new Error(`The daemon answers ${response.status}.`);
  return response.json();
}

function deny(why) {
  at("login").hidden = false;
  // A token does not leave this host unless it is encrypted.
  at("token").disabled = !isSecureContext;
  put(at("denial"), why.trim() + (isSecureContext ? "" : " (A token can be used here only with https, or on the daemon's own host.)"));
}

/** The page begins anew, as somebody else. */
at("login").onsubmit = (event) => {
  event.preventDefault();
  if (!isSecureContext) return;
  sessionStorage.setItem("token", at("token").value);
  location.reload();
};

let node = null;
const rates = { grants: [], waits: [] };

function learn(next) {
  // Another process counts anew.
  const seconds = node?.pid === next.pid ? (next.uptime_ms - node.uptime_ms) / 1000 : 0;
  for (const [name, samples] of Object.entries(rates)) {
    if (seconds > 0) samples.push(Math.max(0, next[name] - node[name]) / seconds);
    if (samples.length > SAMPLES) samples.shift();
  }
  node = next;
  setRights(node.rights);
  showDaemon();
  soon();
}

/** Reads a list, page by page. `key` is the member that the next page is asked for with. */
async function askAll(path, member, key) {
  const list = [];
  let [more, missing] = [true, ""];
  for (let page = 0; more && page < PAGES_MAX; page++) {
    const read = await ask(path + (list.length ? `?after=${encodeURIComponent(list.at(-1)[key])}` : ""));
    list.push(...read[member]);
    missing ||= read.incomplete ?? "";
    more = read.more && read[member].length > 0;
  }
  return { list, more, missing };
}

let sessions = { list: [], more: false, failure: "", asked: false };

async function readSessions() {
  const { list, more } = await askAll("api/v1/sessions", "sessions", "session");
  const moment = Date.now();
  for (const session of list) {
    session.key = session.session;
    session.since = moment - session.since_ms;
    session.text = haystack([session.transport], [session]);
  }
  sessions = { list, more, failure: "", asked: true };
}

/**
 * What is read besides, and how often: the first time is for the view that lists it, the second for the others.
 * `about` is what a reading depends on.
 */
const readings = () => [
  { read: readExplanation, every: [SETTINGS_MS, SETTINGS_MS] },
  { read: readSettings, every: [SETTINGS_MS, SETTINGS_MS] },
  { read: readJobs, view: "jobs", every: [JOBS_MS, 6 * JOBS_MS] },
  { read: readUsage, view: "history", every: [USAGE_MS, null], about: state.period },
  { read: readMemberUsage, view: "history", every: [USAGE_MS, null], about: memberUsageWanted() },
  { read: readDaemons, view: "daemons", every: [DAEMONS_MS, 6 * DAEMONS_MS], needsAll: true },
];
const lastReadings = new Map();

/** Starts the readings that are due. What takes long is read less often. */
function readMore() {
  if (!isLive() || document.hidden) return;
  for (const { read, view, every, about, needsAll } of readings()) {
    const rest = every[view === state.view ? 0 : 1];
    const last = lastReadings.get(read);
    const isDue = !last || (last.ended && (last.about !== about || Date.now() - last.ended >= Math.max(rest, 10 * (last.ended - last.begun - 1000))));
    if (rest == null || !isDue || (needsAll && view !== state.view && !at("login").hidden)) continue;
    const reading = { begun: Date.now(), about };
    lastReadings.set(read, reading);
    read().finally(() => (reading.ended = Date.now()));
  }
}

async function poll() {
  // Commands to copy need the daemon's socket, so the first question must not wait for its turn.
  if (!node && !isLive()) return void setTimeout(poll, FIRST_POLL_MS);
  if (isLive() && !document.hidden && at("login").hidden) {
    try {
      learn(await ask("api/v1/node"));
      if (state.view === "sessions") await readSessions().then(changed);
    } catch (error) {
      sessions.failure = error.message;
      put(at("storage"), "Unknown");
      at("storage").dataset.state = "unknown";
      put(at("storage-more"), error.message);
    }
  }
  setTimeout(poll, POLL_MS);
}
