// What the daemon says of the name that is open, even if nobody uses it.

let account = { key: null, why: "", pools: [] };

async function readAccount() {
  const key = state.open && ["locks", "jobs"].includes(state.view) && isName(cursor.key ?? "") ? cursor.key : null;
  if (key !== account.key) account = { key, why: "", pools: [] };
  if (key == null) return;
  let found;
  try {
    const [lock] = (await ask(`api/v1/locks?lock=${encodeURIComponent(key)}`)).locks;
    found = { why: lock?.obstacle ? `Not granted now: ${lock.obstacle.why}` : "", pools: lock?.settings?.member_of ?? [] };
  } catch {
    found = { why: "The daemon does not say whether it would be granted now.", pools: [] };
  }
  if (key !== account.key) return;
  account = { key, ...found };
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

/** Changes whenever `aboutAccount` would draw something else. */
const accountVersion = () => [account.key, account.why, ...account.pools.map((pool) => pool + memberState(pool, account.key))].join();

function aboutAccount(key) {
  if (account.key !== key) {
    readAccount();
    return [];
  }
  const membership = (pool) => make("p", "account", "It is a member of the pool ", leadsTo(shownName(pool), "locks", pool), make("bdi", "", memberState(pool, key)), ". ",
    leadsTo("Show the member", "members", memberKey(pool, key)));
  return [...account.pools.map(membership), ...(account.why ? [make("p", "hint account", make("bdi", "", account.why))] : [])];
}
