// The order of the calls of the package's `lock` and `run` that want the same name. The first waits
// at the daemon and the others wait here, so they need few connections and cannot overtake each
// other. This decides only who asks: every call gets a grant of its own from the daemon, at which
// other programs take their turns in between.
//
//   waiting ──────first, or immediate───────────> at the daemon ──> held, or refused
//      │    <──granted before a call ahead of it──      ^
//      └──its time is over──> expired ──one last try────┘
//                                └──a call ahead of it is in the way──> refused
//
// Unless `connectTimeoutMs` is set, a wait has `waitMs` and 1,800 ms more to connect.

import { obtainDedicated } from "./acquire.js";
import { Call, nextEvent } from "./call.js";
import { monotonic } from "./clock.js";
import { open } from "./connect.js";
import { BusyError, ClosingError, ConnectError, DeniedError, DisconnectedError, RevokedError } from "./errors.js";
import type { Grant } from "./grant.js";
import { newPooled, type Pooled } from "./idle.js";
import { isJobDeadlock } from "./job.js";
import type { Lock } from "./lock.js";
import { onAbort } from "./options.js";
import { type LockOptions, type Names, withoutSelfReplace } from "./params.js";
import { Pool } from "./pool.js";
import type { Route } from "./route.js";
import { SilenceWatch } from "./silence.js";

/**
 * An immediate call sends this many earlier calls to the daemon first, and overtakes the rest.
 */
const SENT_WITH_REPLACE_MAX = 8;
/** Connecting shortens a wait only by what it takes beyond this. */
const CONNECT_MS_FREE = 200;
/** What ends a reused connection this soon after a request was on its way before the request. */
const CROSSING_MS = 250;

const queues = new Map<string, Queue>();

/** Acquires locks when it is this call's turn. */
export function acquireInTurn(route: Route, names: Names, options: LockOptions): Promise<Lock> {
  return new Promise((resolve, reject) => {
    const call = new Call(route, names, withoutSelfReplace(names, options, route.outerRuns), { resolve, reject });
    options.signal?.throwIfAborted();
    const queue = queues.get(call.queueKey) ?? new Queue(call.queueKey);
    queues.set(call.queueKey, queue);
    queue.add(call);
  });
}

/** Whether a failure may concern only the past of a reused connection, and not the call. */
function isStale(error: unknown, afterMs: number, wasAnswered: boolean): boolean {
  if (error instanceof DisconnectedError) return !wasAnswered;
  return afterMs < CROSSING_MS && [RevokedError, ClosingError, DeniedError].some((kind) => error instanceof kind);
}

/** Calls that ask the daemon without waiting, one after the other. */
class Tries {
  readonly unsent = new Set<Call>();
  asking: Call | undefined;
}

class Queue {
  /** All calls that have not settled. */
  readonly #calls = new Set<Call>();
  /** The calls with time left, here or at the daemon, in the order in which they are served. */
  readonly #waiting: Call[] = [];
  /** The waiting calls that are sent without waiting for their turn. */
  readonly #urgent = new Set<Call>();
  readonly #tries = new Tries();
  /** Waits whose time is over. Behind a try, a silent daemon would hold them up. */
  readonly #lastTries = new Tries();
  /** The waiting call that may not have reached the daemon yet. The next must not overtake it. */
  #sending: { call: Call; isPinged: boolean } | undefined;
  #isScheduled = false;
  readonly #pool = new Pool(() => this.#schedule());

  constructor(private readonly key: string) {}

  add(call: Call): void {
    this.#calls.add(call);
    if (call.params.isImmediate) {
      for (const each of [...this.#waiting.slice(0, SENT_WITH_REPLACE_MAX), call])
        if (!each.sent) this.#urgent.add(each);
    }
    if (call.params.waits) {
      let index = this.#waiting.length;
      while (index > 0 && !this.#waiting[index - 1]?.isAheadOf(call)) index--;
      this.#waiting.splice(index, 0, call);
    }
    // A call that is sent has its own listener, and the daemon enforces its limit.
    const stopListening = onAbort(call.options.signal, (reason) => {
      if (!call.sent) this.#refuse(call, reason);
    });
    const expire = () => {
      if (!call.sent) this.#expire(call);
    };
    const cancel = call.params.waits ? call.limit.onOver(expire) : undefined;
    call.stop = () => {
      stopListening();
      cancel?.();
    };
    if (!call.params.waits) this.#expire(call);
    this.#schedule();
  }

  #triesOf(call: Call): Tries {
    return call.params.waits ? this.#lastTries : this.#tries;
  }

  #unqueue(call: Call): void {
    const index = call.expired ? -1 : this.#waiting.indexOf(call);
    if (index === 0) this.#waiting.shift();
    else if (index > 0) this.#waiting.splice(index, 1);
    this.#urgent.delete(call);
    this.#triesOf(call).unsent.delete(call);
    this.#schedule();
  }

  #remove(call: Call): void {
    this.#unqueue(call);
    this.#calls.delete(call);
    call.stop();
  }

  #refuse(call: Call, why: unknown): void {
    this.#remove(call);
    call.outcome.reject(why);
  }

  #expire(call: Call): void {
    this.#unqueue(call);
    call.expired = nextEvent();
    if (!this.#refuseIfBlocked(call)) this.#triesOf(call).unsent.add(call);
  }

  /** Without a call at the daemon, there may be no daemon, which must not pass for a busy lock. */
  #refuseIfBlocked(call: Call): boolean {
    const server = this.#waiting[0]?.connection?.session.server;
    if (!server || call.isDecidedByDaemon || call.fitsBehind(this.#waiting)) return false;
    this.#refuse(call, call.busy(server));
    return true;
  }

  /** Calls that are made together are sorted before the first of them is sent. */
  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    void Promise.resolve().then(() => {
      this.#isScheduled = false;
      this.#sendTry(this.#lastTries);
      this.#sendTry(this.#tries);
      this.#sendWaiter();
      if (this.#calls.size > 0) return;
      this.#pool.dropSpare();
      if (this.#pool.holding === 0 && queues.get(this.key) === this) queues.delete(this.key);
    });
  }

  #sendTry(tries: Tries): void {
    if (tries.unsent.size === 0) return;
    for (const call of tries.unsent) {
      if (tries.asking) return;
      if (this.#refuseIfBlocked(call)) continue;
      tries.asking = call;
      void this.#send(call);
    }
  }

  #sendWaiter(): void {
    const call = this.#urgent.size > 0 ? this.#urgent.values().next().value : this.#waiting[0];
    if (!call || call.sent) return;
    if ([this.#tries, this.#lastTries].some(({ asking }) => asking && asking.made < call.made)) return;
    const sending = this.#sending;
    if (!sending) {
      this.#sending = { call, isPinged: false };
      void this.#send(call);
    } else if (sending.call.connection && !sending.isPinged) {
      // The daemon reads a session's requests in order, so the reply shows that the call is queued.
      sending.isPinged = true;
      const resolve = () => {
        if (this.#sending === sending) this.#sending = undefined;
        this.#schedule();
      };
      // After the end of its connection, the call fails or is sent again.
      const reject = (why: unknown) => {
        if (!(why instanceof DisconnectedError)) resolve();
      };
      sending.call.connection.step((session) => session.ask({ op: "ping" }, { resolve, reject }));
    }
  }

  /** Asks over an idle connection, and over a new one if there is none or it has died. */
  async #send(call: Call): Promise<void> {
    const { route, options, limit } = call;
    const tries = this.#triesOf(call);
    this.#urgent.delete(call);
    tries.unsent.delete(call);
    call.sent = nextEvent();
    const began = monotonic();
    const { leftMs } = limit;
    const paramsNow = (stopWithinMs = 0) => {
      const usedMs = Math.max(monotonic() - began - CONNECT_MS_FREE, 0);
      if (!call.expired) return call.paramsFor(Math.max(leftMs - usedMs, limit.minimumMs), stopWithinMs);
      // A try replaces nobody, so `replace` needs the shortest wait.
      return call.paramsFor(options.replace ? 1 : 0, stopWithinMs);
    };
    const context = { limit, outerRuns: route.outerRuns };
    /** What has ended a wait that was probably under way. It counts if the daemon is gone. */
    let broken: unknown;
    let pooled = this.#pool.take(call);
    const silence = pooled && new SilenceWatch(route, pooled.opened.connection, limit.connectMs);
    for (;;) {
      const reused = pooled?.opened.connection.session;
      const replies = reused?.replies;
      try {
        pooled ??= newPooled(
          await open(
            silence?.remainingRoute() ?? route,
            options.signal,
            limit.connectMs,
            call.isRepeatable ? paramsNow : undefined,
          ),
          call.connectionKey,
        );
        // A replacement that is on its way would revoke the connection under its next user.
        if (options.replace || route.reuses === false) pooled.reusableUntil = -Infinity;
        const { connection } = pooled.opened;
        const asked = reused ? undefined : pooled.opened.asked;
        const params = asked?.params ?? paramsNow(connection.session.timing.stopWithin);
        call.connection = connection;
        if (this.#calls.size > 1) this.#schedule();
        this.#granted(call, pooled, await obtainDedicated(connection, params, options, context, asked));
      } catch (error) {
        if (reused && call.isRepeatable && isStale(error, monotonic() - began, reused.replies !== replies)) {
          call.connection?.drop();
          call.connection = undefined;
          if (this.#sending?.call === call) this.#sending = { call, isPinged: false };
          if (monotonic() - began >= CROSSING_MS && !silence?.hasGivenUp) broken = error;
          pooled = undefined;
          continue;
        }
        this.#failed(call, error instanceof ConnectError ? (broken ?? error) : error, pooled);
        if (error instanceof ClosingError || error instanceof DeniedError) call.connection?.drop();
        if (pooled) this.#pool.put(pooled);
      }
      break;
    }
    silence?.stop();
    call.connection = undefined;
    if (this.#sending?.call === call) this.#sending = undefined;
    if (tries.asking === call) tries.asking = undefined;
    this.#schedule();
  }

  #granted(call: Call, pooled: Pooled, grant: Grant): void {
    // Other code has run since the grant.
    call.options.signal?.throwIfAborted();
    if (grant.lost) throw grant.lost;
    if (call.isDecidedByDaemon || call.fitsBehind(this.#waiting)) {
      this.#remove(call);
      call.outcome.resolve(this.#pool.hold(pooled, grant, call.params));
      return;
    }
    // A call with a higher priority has come meanwhile. This one gives way, and waits here again.
    void this.#pool.releaseUnseen(pooled, grant);
    call.sent = undefined;
    if (call.limit.leftMs === 0 || call.expired) this.#refuse(call, call.busy(pooled.opened.connection.session.server));
  }

  /** Refuses a call, and those that would otherwise find out the same, one after the other. */
  #failed(call: Call, error: unknown, pooled: Pooled | undefined): void {
    const { sent = 0, limit, options } = call;
    const server = pooled?.opened.connection.session.server ?? "";
    const isBusy = error instanceof BusyError && !limit.foundSilence;
    const isLastTry = isBusy && call.expired && !options.replace;
    this.#refuse(call, isLastTry && call.params.waits ? call.busy(server, error) : error);
    /** Refuses each unsent call for which `errorOf` returns an error. */
    const refuseOthers = (errorOf: (other: Call) => unknown) => {
      for (const other of this.#calls) {
        const why = !other.sent && errorOf(other);
        if (why) this.#refuse(other, why);
      }
    };
    // The caller's own abort says nothing about the others.
    if (options.signal?.aborted) return;
    const isOverdue = (other: Call) => other.expired && other.params.waits;
    if (limit.foundSilence) {
      refuseOthers((other) => isOverdue(other) && other.limit.silence(server, other.params.names[0]));
    } else if (error instanceof ClosingError) refuseOthers(() => error);
    else if (error instanceof DisconnectedError) refuseOthers((other) => other.settings === call.settings && error);
    else if (error instanceof ConnectError) {
      const hadTime = (other: Call) =>
        isOverdue(other) || (other.made < sent && other.limit.silenceAllowedMs <= limit.silenceAllowedMs);
      refuseOthers((other) => other.settings === call.settings && hadTime(other) && error);
    } else if (isLastTry) {
      // The try was sent after the other's time was over, so it answers for both.
      const isAnswered = (other: Call) => other.shape === call.shape && other.expired && other.expired < sent;
      refuseOthers((other) => isAnswered(other) && other.busy(server, error));
    } else if (isJobDeadlock(error)) {
      refuseOthers((other) => other.shape === call.shape && other.limit.waitMs === Infinity && error);
    }
  }
}
