// The op `kick`. A daemon ends only its own sessions, so the page cannot reach those of others.

/** The listed holders of a lock, or of one of its members. */
function holdersOf(lock, member) {
  return (lock?.holders ?? []).filter(({ mode, members }) => member == null || mode !== "pool" || members?.includes(member));
}

const daemonsText = (sessions) => [...new Set(sessions.map((session) => daemonName(daemonOf(session))))].join(", ");

function namesText(sessions) {
  const names = sessions.slice(0, 5).map((session) => nameOf(session) + (session.note ? ` (${session.note})` : ""));
  return names.join(", ") + (sessions.length > names.length ? " and others" : "");
}

/**
 * Kicks `whom`, as the protocol names these sessions. `check` throws if that has come to mean
 * others.
 */
function kicking(sessions, whom, targetWords, check) {
  const [own, far] = [sessions.filter(({ node: host }) => !host), sessions.filter(({ node: host }) => host)];
  const isOutOfReach = far.length > 0 && !own.length;
  const spared = far.length && own.length ? `Holders at the daemon on ${daemonsText(far)} are not affected. Kick them there.` : "";
  const unlistedHolder = hasSeveral ? "whoever holds it through this daemon" : "whoever holds it";
  const { socket } = link;
  return {
    isHarsh: true,
    effect: `This stops the work of ${own.length ? namesText(own) : unlistedHolder}. A session that is kicked loses all of its locks.`,
    obstacle: isOutOfReach ? `Only the daemon on ${daemonsText(far)} can kick ${namesText(far)}. Use its page, or a shell on its host.` : undefined,
    fields: { reason: "" },
    warning: () => spared,
    words: ({ reason }) => ["kick", ...(isOutOfReach ? [] : adminServer()), ...targetWords(...reasonOption(reason))],
    async run({ reason }) {
      await check?.();
      // A daemon that has restarted gives the same names to other sessions.
      if (socket !== link.socket) throw new Error("The connection was lost meanwhile. Close this, and look again.");
      const { sessions: told, sessions_total: count = told.length, after_ms: after, after_ms_max: latest = after } = await request({ op: "kick", ...whom, reason });
      return [`Told ${many(count, "session")} to stop within ${duration(latest + 999)}.`, spared && make("span", "warn", spared)];
    },
  };
}

const kickingSession = (session) =>
  kicking([session], { session: session.session }, (...options) => [`${session.session}@${session.node ?? here}`, ...options]);

function kickingHolders(name, member) {
  const shown = holdersOf(locks.get(name), member);
  // The next job may get the lock while the visitor types the reason.
  const check = async () => {
    const [lock] = (await ask(`api/v1/locks?here&lock=${encodeURIComponent(name)}`)).locks;
    const known = new Set(shown.map(sessionKey));
    const present = holdersOf(lock && dated(lock), member);
    const others = present.filter((holder) => !known.has(sessionKey(holder)));
    if (others.length) throw new Error(`It is now held by ${namesText(others)}. Close this, and look again.`);
    if (!present.length) throw new Error(`It is no longer held by ${namesText(shown)}.`);
  };
  const areAllListed = member == null ? !(locks.get(name)?.holders_total > shown.length) : shown.length > 0;
  const targetWords = (...options) => withMember(isSessionName(name) ? `name:${name}` : name, member, ...options);
  return kicking(shown, { lock: name, member }, targetWords, areAllListed ? check : null);
}

const isSessionName = (name) => /^s-[0-9a-f]+$/i.test(name);
const sessionActions = (session) => actionBar(actionButton("Kick", `the session ${session.session} of ${nameOf(session)}`, () => kickingSession(session), "kick"));

/** The command that ends a session. `whom` is what its daemon is to be told. */
function kickCommand(session, whom) {
  const socket = session.node ? [] : adminServer();
  return [
    make("p", "hint", `To end it, through the Unix socket of the daemon on ${daemonName(daemonOf(session))}:`),
    command("kick", ...socket, ...named(whom ?? `${session.session}@${session.node ?? here}`, "--reason", "it hangs")),
  ];
}
