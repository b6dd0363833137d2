// Drives a session: gives it the link's reports and the time, and carries out what it decides.

import { after, every, type Timer } from "./clock.js";
import { type Grant, isStop, type Resolvers } from "./grant.js";
import type { Link, LinkEvent } from "./link.js";
import type { Session } from "./session.js";
import { liveController } from "./signal.js";
import { StopNotice } from "./stops.js";
import { logOverdue } from "./usage.js";

/** Timers stand still while the host sleeps, so the clock is read this often. */
const WAKE_MS = 250;

export const BYE = '{"op":"bye"}';

export class Connection {
  /** Are called once, when the session has ended. */
  readonly onEnded = new Set<() => void>();
  /** Whether the daemon knows the request `job`. */
  hasJobs = false;
  readonly #link: Link;
  #timer: Timer | undefined;
  /** When the timer fires. */
  #timerAt = Infinity;
  #waker: Timer | undefined;
  #waits = 0;
  /** Deno reads a signal while it aborts it. A step for that would nest once for each lost lock. */
  #aborting: AbortSignal | undefined;

  constructor(
    link: Link,
    readonly session: Session,
    readonly stopNotice = new StopNotice(),
  ) {
    this.#link = link;
    link.onReady = () => this.step();
    link.onLeave = (mayReturn) => this.#leave(mayReturn);
    link.keepAlive?.(false);
    this.step();
  }

  #leave(mayReturn: boolean): void {
    if (mayReturn) {
      // The back/forward cache keeps the connection of a page open, but lets none of its code run.
      // If the page comes back, it has to find its locks lost.
      this.step((session) => {
        session.end("the page was left");
        session.drop();
      });
    } else if (this.session.risksDelay) this.#link.close(BYE); // A process must run no more listeners.
  }

  /** Catches up with the link and the clock, and then acts. Returns the time. */
  step(act?: (session: Session) => void): number {
    const { session } = this;
    for (let report = this.#link.take(); report; report = this.#link.take()) {
      this.#apply(report);
      if (session.ended) break;
    }
    const now = this.#link.clock.now();
    session.advance(now);
    // This comes first, since the act may be the late release of a program that was blocked.
    const overdue = now >= session.nextOverdue ? session.takeOverdue() : undefined;
    act?.(session);
    session.tick();
    // The program's listeners may call back in, so they run when the session is at rest.
    for (let grant = session.losses.pop(); grant; grant = session.losses.pop()) {
      if (isStop(grant.lost) && grant.isWatched()) this.stopNotice.record(grant.lost);
      for (const controller of grant.controllers) this.#abort(controller, grant);
    }
    if (session.outbox.length > 0) this.#link.send(session.outbox.splice(0));
    if (session.ended) {
      for (const ended of this.onEnded) {
        this.onEnded.delete(ended);
        ended();
      }
    }
    this.#schedule(now);
    if (session.isOver) this.#link.close(session.owesBye ? BYE : undefined);
    if (overdue) for (const { locks, lost } of overdue) logOverdue(locks, lost);
    return now;
  }

  #apply(report: LinkEvent): void {
    const { session } = this;
    session.present = this.#link.clock.now();
    switch (report.kind) {
      case "closed":
        session.end(report.why);
        break;
      case "pinged":
        session.pinged(report.id, report.at);
        break;
      case "unreadable":
        session.advance(this.#link.clock.now());
        session.protocolError("an overlong or binary message");
        break;
      case "line":
        // It counts as of its arrival, so that a blocked program keeps a lock that was confirmed.
        session.advance(report.at);
        session.receive(report.line);
        break;
    }
  }

  #schedule(now: number): void {
    const { nextTick, isBusy, timing } = this.session;
    this.#link.setFallbackHeartbeat?.(isBusy ? timing.heartbeatWithin(timing.certainMin) : 0);
    if (this.session.isOver) {
      this.#timer?.cancel();
      this.#waker?.cancel();
    }
    if (nextTick === undefined) return;
    this.#waker ??= every(WAKE_MS, () => this.#wake()).unref();
    // A timer that fires early is cheaper than a new one for each request. But hidden tabs throttle
    // chains of timers most, so there each reply sets this one again. It is then in no chain,
    // provided that the waker leaves it alone until something is due.
    if (this.#link.setFallbackHeartbeat && now < this.#timerAt && this.#timerAt <= nextTick) return;
    this.#timer?.cancel();
    this.#timerAt = nextTick;
    this.#timer = after(Math.max(Math.ceil(nextTick - this.#link.clock.now()), 1), () => {
      this.#timerAt = Infinity;
      this.step();
    }).unref();
  }

  #wake(): void {
    const { nextTick, nextOverdue } = this.session;
    if (nextTick === undefined) {
      this.#waker?.cancel();
      this.#waker = undefined;
    } else if (this.#link.clock.now() >= Math.min(nextTick, nextOverdue)) this.step();
  }

  /** Acts, and keeps the process alive until the outcome is known. */
  call<T>(act: (session: Session, outcome: Resolvers<T>) => void): Promise<T> {
    return this.during(new Promise<T>((resolve, reject) => this.step((session) => act(session, { resolve, reject }))));
  }

  /** Keeps the process alive until a promise has settled. */
  async during<T>(promise: T | PromiseLike<T>): Promise<T> {
    if (this.#waits++ === 0) this.#link.keepAlive?.(true);
    try {
      return await promise;
    } finally {
      if (--this.#waits === 0) this.#link.keepAlive?.(false);
    }
  }

  /** Releases everything, and ends the session when the daemon has done so. */
  bye(): Promise<void> {
    return this.call((session, outcome) => session.bye(() => outcome.resolve()));
  }

  /** Closes the connection without waiting for the daemon. The work must be over. */
  drop(): void {
    this.step((session) => session.drop());
  }

  /** Makes a controller that aborts when the grant is lost. */
  controllerOf(grant: Grant): AbortController {
    const controller = liveController((signal) => {
      if (signal !== this.#aborting) this.step();
    });
    grant.addController(controller);
    if (grant.lost) this.#abort(controller, grant);
    return controller;
  }

  #abort(controller: AbortController, { lost }: Grant): void {
    this.#aborting = controller.signal;
    controller.abort(lost);
  }
}
