// How much each name was used in a period, as `distrilock history --summary` says it.

const USAGE_MS = 30000;
let usage = { list: [], byKey: new Map(), more: false, failure: "", period: null };

async function readUsage() {
  const { period } = state;
  try {
    const { first, list, doubts, more } = await askHistory("api/v1/history/summary", `age_ms=${periodMs(period || "24h")}`, "summaries");
    const all = list.map((summary) => {
      const { lock, users = [] } = summary;
      const who = users.map(({ user }) => user).join(", ");
      return { ...summary, users, who, key: lock, name: shownName(lock), text: [lock, shownName(lock), who].join("\n").toLowerCase() };
    });
    const from = first.heard - (first.now_ms - first.since_ms);
    usage = { list: all, byKey: new Map(all.map((one) => [one.key, one])), more, failure: doubts.join("; "), period, from };
  } catch (error) {
    usage = { ...(usage.period === period ? usage : { list: [], byKey: new Map() }), failure: error.message, period };
  }
  changed();
}

/** The summary of each member of the pool that is open. */
let memberUsage = { about: "", list: [], failure: "", version: 0 };
const memberUsageWanted = () => (state.open && settings.byName.get(cursor.key)?.members.length ? `${cursor.key} ${state.period}` : "");

async function readMemberUsage() {
  const about = memberUsageWanted();
  if (!about) return;
  const path = `api/v1/history/summary?by_member&lock=${encodeURIComponent(cursor.key)}`;
  const { list = [], more, message } = await askHistory(path, `age_ms=${periodMs(state.period || "24h")}`, "summaries").catch((error) => error);
  list.sort((one, other) => other.failed - one.failed || naturally(one.member, other.member));
  memberUsage = { about, list, failure: more ? "Some members are missing." : message, version: memberUsage.version + 1 };
  soon();
}

function aboutMemberUsage() {
  if (memberUsage.about !== memberUsageWanted()) return [];
  const row = ({ lock, member, busy, paused, runs, failed }) => () => {
    const figures = [`${shareText(busy)} busy`, paused && `${shareText(paused)} paused`, many(runs, "run"), failed && make("span", "bad", `${number(failed)} failed`)];
    return make("li", "", ...dotted([make("bdi", "", leadsTo(member, "members", memberKey(lock, member))), ...figures]));
  };
  return part("By member", ...lines("links", memberUsage.list.map(row)), ...(memberUsage.failure ? [make("p", "hint warn", memberUsage.failure)] : []));
}

const shareText = (share) => (share > 0 && share < 0.005 ? "under 1 %" : `${Math.round(share * 100)} %`);
const waitText = (ms) => (ms >= 1000 ? duration(ms) : "none");

function aboutUsage(summary) {
  const { busy, paused, runs, failed, replaced, gave_up: gaveUp, users, wait_median_ms: median, wait_max_ms: longest } = summary;
  const user = ({ user: name, runs: count, held_ms: held }) => `${name} (${many(count, "run")}, ${duration(held)})`;
  const lock = lockOf(summary.key);
  return [
    ...part(`Since ${clock(usage.from)}`, facts([
      ["Busy", shareText(busy) + (paused ? " of what was not paused" : "")], ["Paused", paused ? shareText(paused) : null],
      ["Runs", failed ? `${number(runs)}, without successes under a second` : number(runs)], ["Failed", failed ? number(failed) : null, "bad"], ["Replaced", replaced ? number(replaced) : null],
      ["Gave up", gaveUp ? number(gaveUp) : null],
      ["Wait", longest >= 1000 ? `median: ${waitText(median)}, longest: ${waitText(longest)}` : "none"],
      ["Top users", users.length ? make("span", "", ...dotted(users.map(user))) : null],
      ["Now", lock ? leadsTo(lock.isIdle ? "not in use" : "in use", "locks", lock.key) : null],
    ])),
    ...aboutMemberUsage(),
  ];
}
