// What the daemon says of the name that is open, even if nobody uses it.

let explanation = { key: null, why: "", pools: [] };

async function readExplanation() {
  const key = state.open && ["locks", "jobs"].includes(state.view) && isName(cursor.key ?? "") ? cursor.key : null;
  if (key !== explanation.key) explanation = { key, why: "", pools: [] };
  if (key == null) return;
  let found;
  try {
    const [lock] = (await ask(`api/v1/locks?lock=${encodeURIComponent(key)}`)).locks;
    found = { why: lock?.obstacle ? `Not granted now: ${lock.obstacle.why}` : "", pools: lock?.settings?.member_of ?? [] };
  } catch {
    found = { why: "The daemon does not say whether it would be granted now.", pools: [] };
  }
  if (key !== explanation.key) return;
  explanation = { key, ...found };
  soon();
}

/** Who has a pool's member, and whether it is paused. */
function memberState(pool, member) {
  const lock = lockOf(pool);
  const holder = lock?.holders.find(({ mode, members }) => mode !== "pool" || members?.includes(member));
  const use = holder ? `held by ${nameOf(holder)}` : lock?.pool?.members_in_use?.includes(member) && "in use";
  const pauses = pausesOver(pool, member);
  return [use, ...pauses.map(pauseText)].filter(Boolean).map((text) => `, ${text}`).join("");
}

/** Changes whenever `drawExplanation` would draw something else. */
const explanationVersion = () => [explanation.key, explanation.why, ...explanation.pools.map((pool) => pool + memberState(pool, explanation.key))].join();

function drawExplanation(key) {
  if (explanation.key !== key) {
    readExplanation();
    return [];
  }
  const membership = (pool) => make("p", "explanation", "It is a member of the pool ", leadsTo(shownName(pool), "locks", pool), make("bdi", "", memberState(pool, key)), ". ",
    leadsTo("Show the member", "members", memberKey(pool, key)));
  return [...explanation.pools.map(membership), ...(explanation.why ? [make("p", "hint explanation", make("bdi", "", explanation.why))] : [])];
}
