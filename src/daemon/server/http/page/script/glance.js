// This daemon.

const rate = (value) => (value < 10 ? String(Math.round(value * 10) / 10) : number(Math.round(value)));

/** Draws the grants a second as a line, and those after a wait as the area beneath it. */
function chart({ grants, waits }) {
  const most = Math.max(...grants, 0);
  const last = grants.at(-1);
  put(at("grants"), last === undefined ? "–" : rate(last));
  put(at("waits"), waits.at(-1) ? `${rate(waits.at(-1))} after a wait` : "");
  const svg = at("grants-chart");
  svg.setAttribute("viewBox", `0 0 ${SAMPLES - 1} 1`);
  const minutes = Math.round((SAMPLES * POLL_MS) / 60000);
  svg.parentNode.title = svg.ariaLabel = `grants a second in the last ${minutes} minutes: now ${rate(last ?? 0)}, at most ${rate(most)}`;
  const x = (index) => SAMPLES - grants.length + index;
  const points = (samples) => samples.map((value, index) => `${x(index)} ${(1 - value / Math.max(most, 1)).toFixed(3)}`).join("L");
  const [area, line] = svg.children;
  line.setAttribute("d", grants.length ? `M${points(grants)}` : "");
  area.setAttribute("d", waits.length ? `M${x(0)} 1L${points(waits)}L${SAMPLES - 1} 1Z` : "");
}

const KINDS = { local: "local file system", nfs4: "NFSv4", ceph: "CephFS", unknown: "a file system on which lost locks are not noticed" };

const asSentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}`;

/** Shows the daemon's problems. Text that has not changed stays, so that it can be selected, and is read aloud once. */
function showProblems(problems) {
  const rows = problems.map(({ impact, message, remedy }) => make("p", impact, make("b", "", asSentence(message)), asSentence(remedy)));
  if (rows.map((row) => row.textContent).join("") !== at("problems").textContent) at("problems").replaceChildren(...rows);
}

function showDaemon() {
  showProblems(node.problems ?? []);
  const { storage, sessions_max: most } = node;
  put(at("connected"), number(node.sessions));
  at("connected").title = `at most ${number(most)}`;
  at("place").replaceChildren(make("b", "", node.node), ` · ${visible(node.directory)} · version ${visible(node.version)}, pid ${node.pid}, up ${duration(node.uptime_ms)}`);
  document.title = `${visible(node.node)}: locks`;
  chart(rates);
  const { server, error, calls, oldest_call_ms: oldest } = storage;
  put(at("storage"), error ? "Failing" : server && server.margin_ms === 0 ? "Locks in doubt" : "Working");
  at("storage").dataset.state = error || (server && server.margin_ms === 0) ? "bad" : "good";
  at("lease").hidden = !server;
  if (server) at("margin").style.width = `${Math.min(100, (100 * server.margin_ms) / server.lease_ms)}%`;
  const lease = server && `heard ${duration(server.silent_ms)} ago, locks safe for ${duration(server.margin_ms)} more (lease: ${duration(server.lease_ms)})`;
  const busy = calls > 0 && oldest >= 1000 && `${many(calls, "call")} under way, the oldest for ${duration(oldest)}`;
  const kind = KINDS[node.kind] + (server?.minor === undefined ? "" : `.${server.minor}`);
  put(at("storage-more"), [error || kind, lease, busy].filter(Boolean).join("; "));
  tell();
}

/** Says whether what is shown is true now. */
function tell() {
  const isTrue = isLive();
  const isStale = !isTrue && link.known > 0;
  at("link").dataset.state = isTrue ? "live" : isStale ? "stale" : "connecting";
  put(at("link"), isTrue ? "Live" : isStale ? "Stale" : "Connecting");
  document.body.toggleAttribute("data-stale", isStale);
  const trouble = link.refusal
    ? `The daemon does not show its locks: ${link.refusal}`
    : isStale
      ? `The daemon does not answer. This is how it was at ${clock(link.known)}; the page tries again by itself.`
      : "";
  at("notice").hidden = !trouble;
  put(at("notice"), trouble);
}
