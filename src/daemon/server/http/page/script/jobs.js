// Jobs that are to run only so often (`distrilock run --once-per`), and how they went.

/** Each job is a file in the lock directory, so that they are not read often, and least where that takes long. */
const JOBS_MS = 10000;
let jobs = { list: [], more: false, failure: "", asked: false };

async function readJobs() {
  try {
    const { list, more, missing } = await askAll("api/v1/jobs", "jobs", "lock");
    const names = new Set(list.map(({ lock }) => lock));
    const dated = list.filter(({ lock }) => presentName(lock) === lock || !names.has(presentName(lock))).map(datedJob);
    await addKeys(dated.filter(({ period }) => !period));
    jobs = { list: dated, byKey: new Map(dated.map((job) => [job.key, job])), more, failure: missing, asked: true };
  } catch (error) {
    jobs.failure = error.message;
  }
  countJobs();
  changed();
}

/** Fills the tile of the jobs in trouble. It says 0 only if all jobs have been read. */
function countJobs() {
  const troubled = jobs.list.filter(needsAttention).length;
  const isComplete = !jobs.failure && !jobs.more;
  put(at("troubled"), troubled || isComplete ? number(troubled) : "?");
  put(at("all-jobs"), !isComplete ? "incomplete" : jobs.list.length ? `of ${number(jobs.list.length)}` : "");
  at("trouble").dataset.weight = troubled ? "bad" : isComplete ? "" : "warn";
}

/** Sets `onceFor`, the key of the latest run of these jobs (`--once-for`). Only the op `list` reports it. */
async function addKeys(keyed) {
  const missing = new Map(keyed.map((job) => [job.key, job]));
  let after;
  for (let page = 0; missing.size && page < PAGES_MAX; page++) {
    // The jobs are worth showing even without their keys.
    const reply = await request({ op: "list", all: true, jobs: true, after }, { isSlow: true }).catch(() => null);
    if (!reply) return;
    for (const { lock, attempt, schedule } of reply.locks) {
      const job = missing.get(lock);
      missing.delete(lock);
      // A newer run may have begun between the two readings. Its key must not get the older run's outcome.
      if (!job || !schedule?.key || job.status !== attempt?.status || job.took !== attempt?.took_ms) continue;
      job.onceFor = schedule.key;
      job.text += `\n${schedule.key.toLowerCase()}`;
    }
    if (!reply.more || !reply.locks.length) return;
    after = reply.locks.at(-1).lock;
  }
}

function datedJob({ lock, state: judged, run, attempt, last_failure: failure, last_gap: gap }) {
  const moment = Date.now();
  const { age_ms: age, host, status, took_ms: took } = attempt ?? run;
  const period = run?.period_ms ?? attempt?.period_ms ?? 0;
  return {
    key: lock, name: shownName(lock), judged, host, status, took, period, isOpen: attempt != null && status == null, began: moment - age,
    holder: firstHolderOf(lock),
    failure: failure && { ...failure, at: moment - failure.age_ms }, gap: gap && { ...gap, at: moment - gap.age_ms },
    // Without a run that counts, the next one is due at once.
    due: run ? moment - run.age_ms + period : moment - age,
    text: [lock, shownName(lock), host].filter(Boolean).join("\n").toLowerCase(),
  };
}

/** For how long `distrilock last-run --check` prints a failure or gap that a later run has followed. */
const INCIDENT_REPORTED_MS = 25 * 3600000;
const isRecent = (incident) => incident != null && now() - incident.at < INCIDENT_REPORTED_MS;

/** What the list says of those. */
function recentIncidents({ failure, gap }) {
  return [isRecent(failure) && "an earlier run failed", isRecent(gap) && "was late"].filter(Boolean).join(", ");
}

function aboutIncidents({ failure, gap }) {
  if (!failure && !gap) return [];
  const weight = (incident) => (isRecent(incident) ? "warn" : "");
  const rows = [];
  if (failure) {
    const how = failure.status == null ? "found cut off" : `status ${failure.status}`;
    const words = [clock(failure.at), how, failure.key && `for ${failure.key}`, failure.host && `on ${failure.host}`];
    rows.push(["Failed", words.filter(Boolean).join(", "), weight(failure)]);
  }
  if (gap) rows.push(["Late", `${clock(gap.at)}, for ${duration(gap.lasted_ms)}`, weight(gap)]);
  return part("Earlier", facts(rows));
}

/** Whether the job makes `distrilock last-run --check` fail. */
const needsAttention = ({ judged }) => judged !== "ok" && judged !== "running";

/** How the latest run went, as `distrilock last-run` says it: in which order, with which weight, and in words. */
function lastRun({ judged, status, took, isOpen }) {
  const after = took == null ? "" : `after ${duration(took)}`;
  if (status) return { order: 0, weight: "bad", text: "Failed", more: `${after} with status ${status}` };
  if (judged === "unknown" && !isOpen) return { order: 1, weight: "warn", text: "Unknown", more: "since a file of its record cannot be read" };
  if (status === 0 && judged === "late") return { order: 1, weight: "warn", text: "Succeeded", more: `${after}${after ? ", " : ""}but too long ago` };
  if (status === 0) return { order: 3, weight: "good", text: "Succeeded", more: after };
  if (judged === "hung") return { order: 0, weight: "bad", text: "Hangs", more: "" };
  if (judged === "failed") return { order: 0, weight: "bad", text: "Cut off", more: "" };
  if (judged === "running") return { order: 2, weight: "", text: "Is running", more: "" };
  return { order: 1, weight: isOpen ? "warn" : "", text: isOpen ? "No end known" : "Not recorded", more: "" };
}

/**
 * From when a start of the job is no longer skipped. When cron will start it is not known here.
 * Only the daemon says that a job is late. One with a key has no period.
 */
function dueAgain({ judged, began, due, period }) {
  if (judged === "late") {
    const late = now() - began - period;
    return { weight: late > period * 1.1 ? "bad" : "warn", text: period && late > 0 ? `${duration(late)} late` : "late" };
  }
  if (!period) return { weight: "", text: "with a new key" };
  return { weight: "", text: now() < due ? `in ${duration(due - now())}` : "now" };
}

/** Failed jobs come first, then those that are late or unknown, and then those that are due next. */
function urgency(job) {
  const [run, next] = [lastRun(job).weight, dueAgain(job).weight];
  return run === "bad" ? 0 : next === "bad" ? 1 : [run, next].includes("warn") ? 2 : 3;
}

/** `failed` or `hung` if that is true of the latest run of the job of this name. */
function troubleOf(key) {
  const job = jobs.byKey?.get(key);
  if (job?.status) return "failed";
  if (job?.judged !== "hung") return "";
  // The jobs are seldom read. Since then, the run may have ended, and the next one may have begun.
  const holder = firstHolderOf(key);
  return holder && (!job.holder || job.holder === holder) ? "hung" : "";
}

/** Identifies who holds a lock. It is empty if the lock is not listed as held. */
function firstHolderOf(key) {
  const lock = locks.get(key);
  if (lock?.holders.length) return sessionKey(lock.holders[0]);
  return lock?.contender ? "contender" : "";
}

function aboutTrouble(key) {
  const trouble = troubleOf(key);
  if (!trouble) return [];
  const job = jobs.byKey.get(key);
  if (trouble === "hung") {
    const why = ` Its run${job.host ? ` on ${job.host}` : ""} should have ended by now. `;
    return [make("p", "failure", make("b", "", "The job hangs."), why, leadsTo("Show the job", "jobs", key))];
  }
  return [make("p", "failure", make("b", "", "The last run failed"), ` ${lastRun(job).more}${job.host ? ` on ${job.host}` : ""}. `, leadsTo("Show the job", "jobs", key))];
}

function aboutJob(job) {
  const run = lastRun(job);
  const due = dueAgain(job);
  return [
    lockActions(job.key),
    ...pausesOf(job.key).map(aboutPause),
    ...part("Last run", facts([
      ["Key", job.onceFor], ["Began", clock(job.began)], ["Went", [run.text, run.more].filter(Boolean).join(" "), run.weight], ["Host", job.host],
      ["Lock", locks.has(job.key) ? leadsTo("held now", "locks", job.key) : null],
    ])),
    ...aboutIncidents(job),
    ...part("Due again", facts([
      ["From", job.period ? clock(job.due) : null], [job.period ? "That is" : "When", due.text, due.weight], ["Period", job.period ? duration(job.period) : null],
    ])),
    make("p", "hint", "The daemon starts no job. Once the job is due, it runs the next time that cron, a timer or you start it."),
    make("p", "hint", "To run the job again now, start it with distrilock run --force. If you have retired it, forget all its runs and keys:"),
    command("last-run", ...server(), ...named(job.key, "--forget")),
  ];
}
