// A session as its client knows it: what was requested, what is held, and until when.
//
// It has no socket and no clock, and runs none of the program's code: `advance` sets the time,
// requests go into `outbox`, and lost grants into `losses`. Deadlines count from when the last
// answered request was *sent*, since the daemon cannot have received it earlier.

import {
  AlreadyHeldError,
  DisconnectedError,
  type DistrilockError,
  LostError,
  RevokedError,
  TooSlowError,
} from "./errors.js";
import { copyOf, Grant, isStop, markAsStop, type PendingAcquire, type Resolvers } from "./grant.js";
import type { Message } from "./message.js";
import { type Timing, timingRequest } from "./timing.js";
import { decode, encode, flag, masked, messageOf, printable, refused, unsigned } from "./wire.js";

/** With this message, a daemon that stops confirms a release, although it calls the lock lost. */
const STOPS = "the daemon stops";

/** Called with a reply, and until when that guarantees the locks. */
type Replied = (reply: Message, validUntil: number | undefined) => void;

interface Pending {
  sent: number;
  replied?: Replied;
  ended?: (why: DisconnectedError) => void;
}

const CLOSED = "this client was closed";

export class Session {
  readonly outbox: string[] = [];
  readonly losses: Grant[] = [];
  /** When everything is lost if nothing more is heard. It applies only while `isBusy`. */
  deadline = -Infinity;
  ended: DisconnectedError | undefined;
  /** The true time. `advance` lags behind it while it replays what a blocked program has missed. */
  present = -Infinity;
  /** Takes the events `locks`. */
  watcher: ((event: Message) => void) | undefined;

  /** How many replies have come. */
  replies = 0;
  /** Names that the client holds or waits for on its other connections, or will ask for again. */
  readonly reserved = new Set<string>();

  #now = -Infinity;
  #lastId: number;
  readonly #pending = new Map<unknown, Pending>();
  readonly #held = new Set<Grant>();
  /** A name is in use until the daemon has confirmed its release, or the end of its wait. */
  readonly #names = new Map<string, "acquiring" | Grant | "leaving">();
  /** Acquires that somebody waits for, and those of them that wait for a name to leave. */
  readonly #tickets = new Set<PendingAcquire>();
  readonly #deferred = new Set<PendingAcquire>();
  /** No grant ends before this, so most steps need not look at each. */
  #earliest = Infinity;
  /** Lost grants, one for each claim, in the order in which their stop times end. */
  readonly #stopping: { grant: Grant; stopBy: number }[] = [];
  #nextPing = Infinity;
  #isPinging = false;
  #isLeaving = false;
  #revoked: RevokedError | undefined;
  #stoppedBy = -Infinity;
  /** The program has closed the client, so its work is over. */
  #isClosed = false;
  /** The daemon sees no proxy, so it knows what the end of the connection means. */
  #isDirect = false;

  /** The daemon has reported or suspected a loss. */
  #hadTrouble = false;
  readonly #token: string | undefined;

  /** `lastId` is that of the last request of the handshake. */
  constructor(
    readonly server: string,
    readonly timing: Timing,
    lastId = 1,
    token?: string,
  ) {
    this.#token = token;
    this.#lastId = lastId;
  }

  get held(): ReadonlySet<Grant> {
    return this.#held;
  }

  /** Whether it holds, awaits or watches anything. An idle session needs no heartbeats. */
  get isBusy(): boolean {
    return !this.ended && (this.#pending.size > 0 || this.#held.size > 0 || this.watcher !== undefined);
  }

  /** Whether it holds a lock, waits for one, or is releasing one. */
  get hasNames(): boolean {
    return this.#names.size > 0;
  }

  /** Its revocation, if the cause is that the daemon stops. */
  get stop(): RevokedError | undefined {
    return isStop(this.#revoked) ? this.#revoked : undefined;
  }

  /** Whether it is as good as a new one. */
  get isClean(): boolean {
    return !this.hasNames && !this.isBusy && !this.#unusable() && !this.#revoked && !this.#hadTrouble;
  }

  /**
   * Whether to close the connection. That frees the locks, so it stays open while the program
   * stops: a silent daemon may only be slow, and the keeper of a dead one waits for it.
   */
  get isOver(): boolean {
    return this.ended !== undefined && (this.#hasStopped || this.#now >= this.#stoppedBy);
  }

  get #hasStopped(): boolean {
    return this.#held.size === 0 || this.#isClosed;
  }

  get #mayHaveLocks(): boolean {
    return this.timing.hasLockDelay && this.#names.size > 0 && !this.#isLeaving;
  }

  /** Whether the daemon would delay locks if the program vanished now. */
  get risksDelay(): boolean {
    return this.#mayHaveLocks && !this.#isDirect;
  }

  /** Whether to tell the daemon, after the end of the session, that the work is over. */
  get owesBye(): boolean {
    return this.#mayHaveLocks && this.#hasStopped;
  }

  /**
   * Tells the daemon how long the work may go on after the connection has broken. With an address,
   * this promises that the connection stays open meanwhile: see `isOver`.
   */
  announce(address: string | undefined): void {
    const { hasLockDelay, silenceMax, stopWithin } = this.timing;
    if (!hasLockDelay || this.ended) return;
    this.#send(timingRequest(silenceMax, stopWithin, address), (reply) => {
      this.#isDirect = reply.direct === true;
    });
  }

  /** How much of a time to stop is left if it began at this moment. */
  #left(time: number, since: number): number {
    return Math.max(time - Math.floor(Math.max(this.#now, this.present) - since), 0);
  }

  /** When there is something to do if nothing more is heard. */
  get nextTick(): number | undefined {
    if (this.ended) return this.isOver ? undefined : this.#stoppedBy;
    return this.isBusy
      ? Math.min(this.deadline, this.#earliest, this.#isPinging ? Infinity : this.#nextPing)
      : undefined;
  }

  /**
   * Expires what is past its deadline. It precedes every input, so a late reply revives nothing.
   */
  advance(now: number): void {
    this.#now = Math.max(this.#now, now);
    const { stopWithin, silenceMax } = this.timing;
    const left = (since: number) => this.#left(stopWithin, since);
    if (this.isBusy && this.#now >= this.deadline) {
      this.end(
        `no answer for ${Math.round(silenceMax)} ms: the daemon is silent, or this program was paused`,
        left(this.deadline),
      );
    }
    if (this.#now < this.#earliest) return;
    for (const grant of this.#held) {
      if (grant.lost || this.#now < grant.until) continue;
      const text = `${this.server}: the storage did not confirm the lock in time`;
      this.#lose(grant, new LostError(text, grant.locks[0]?.name, left(grant.until)));
    }
    this.#findEarliest();
  }

  /** Sends the heartbeat if it is due. */
  tick(): void {
    if (!this.isBusy || this.#isPinging || this.#isLeaving || this.#now < this.#nextPing) return;
    this.#isPinging = true;
    this.#nextPing = this.#now + this.timing.heartbeat;
    this.#send({ op: "ping" }, (_, validUntil) => {
      this.#isPinging = false;
      this.#confirm(validUntil);
    });
  }

  /** Makes the heartbeat due. */
  pingSoon(): void {
    this.#nextPing = this.#now;
  }

  /** Notes a heartbeat that the link has sent while the program was busy. */
  pinged(id: string, sent: number): void {
    this.#expect(id, { sent, replied: (_, validUntil) => this.#confirm(validUntil) });
  }

  #confirm(validUntil: number | undefined): void {
    if (validUntil !== undefined) {
      for (const grant of this.#held) grant.provenUntil = Math.max(grant.provenUntil ?? -Infinity, validUntil);
    }
    this.#findEarliest();
    this.#schedulePing();
  }

  #findEarliest(): void {
    this.#earliest = Infinity;
    for (const grant of this.#held) if (!grant.lost) this.#earliest = Math.min(this.#earliest, grant.until);
  }

  #schedulePing(): void {
    this.#nextPing = Math.min(this.#nextPing, this.#now + this.timing.heartbeatWithin(this.#earliest - this.#now));
  }

  #lose(grant: Grant, why: LostError): void {
    const newlyLost = grant.lose(why);
    if (newlyLost.length === 0) return;
    for (const each of newlyLost) this.losses.push(each);
    this.#stopping.push({ grant, stopBy: Math.max(this.#now + this.timing.stopWithin, this.#stoppedBy) });
  }

  /** When the next stop time of a lost grant ends. */
  get nextOverdue(): number {
    return this.#stopping[0]?.stopBy ?? Infinity;
  }

  /**
   * Returns, once each, the lost grants that the program has kept beyond its stop time, and beyond
   * the time that a revocation has promised.
   */
  takeOverdue(): Grant[] {
    const running = this.#stopping.findIndex(({ stopBy }) => stopBy > this.#now);
    const ended = this.#stopping.splice(0, running < 0 ? Infinity : running);
    if (this.#isClosed) return [];
    const isKept = ({ claim }: Grant) => [...claim.grants].some((each) => this.#held.has(each));
    return ended.map(({ grant }) => grant).filter(isKept);
  }

  #loseAll(why: string, timeLeft = 0): void {
    const lost = new LostError(`${this.server}: all locks of the connection are lost: ${why}`, undefined, timeLeft);
    for (const grant of this.#held) this.#lose(grant, lost);
  }

  /** Ends the session: its locks are lost, and its requests fail. */
  end(why: string, timeLeft = 0): void {
    if (this.ended) return;
    this.ended = this.#disconnected(why);
    // A revocation may have promised the program more than its stop time.
    this.#stoppedBy = Math.max(this.#stoppedBy, Math.max(this.#now, this.present) + this.timing.stopWithin);
    // A loss that the program has not seen yet must not promise more time than the end leaves.
    for (const { lost } of this.losses) {
      if (!lost || lost.timeLeftMs <= timeLeft) continue;
      Object.assign(lost, { timeLeftMs: timeLeft, message: lost.message.replace(/\d+ ms$/, `${timeLeft} ms`) });
    }
    this.#loseAll(why, timeLeft);
    for (const { ended } of this.#pending.values()) ended?.(this.ended);
    for (const ticket of this.#tickets) {
      if (ticket.grant) this.#held.delete(ticket.grant);
      this.#refuse(ticket, this.ended);
    }
    this.#pending.clear();
    this.outbox.length = 0;
  }

  /** The error of whatever the program asks after it has closed the client. */
  get closed(): DisconnectedError {
    return this.#disconnected(CLOSED);
  }

  #disconnected(why: string): DisconnectedError {
    return new DisconnectedError(`${this.server}: ${why}; connect again`);
  }

  #unusable(): DisconnectedError | undefined {
    return this.ended ?? (this.#isLeaving ? this.closed : undefined);
  }

  /** Ends the session of a program whose work is over, without waiting for the daemon. */
  drop(): void {
    this.#isClosed = true;
    this.end(CLOSED);
  }

  /** Says goodbye. That releases everything, so nothing counts as held from now on. */
  bye(done: () => void): void {
    this.#isClosed = true;
    if (this.#unusable()) {
      done();
      return;
    }
    this.#isLeaving = true;
    this.#loseAll(CLOSED);
    for (const ticket of this.#tickets) this.#refuse(ticket, this.closed);
    this.#send(
      { op: "bye" },
      () => {
        this.end(CLOSED);
        done();
      },
      done,
    );
  }

  #expect(id: number | string, pending: Pending): void {
    if (!this.isBusy) {
      this.deadline = pending.sent + this.timing.silenceMax;
      this.#nextPing = pending.sent + this.timing.heartbeat;
    }
    this.#pending.set(id, pending);
  }

  #send(request: Message, replied?: Replied, ended?: Pending["ended"]): number {
    const id = ++this.#lastId;
    this.#expect(id, { sent: this.#now, replied, ended });
    this.outbox.push(encode(id, request));
    return id;
  }

  /** Asks something. If it is about a grant, the refusal may reveal that the grant is lost. */
  ask(request: Message, outcome: Resolvers<Message>, grant?: Grant): void {
    const why = grant?.lost ?? this.#unusable();
    if (why) {
      outcome.reject(why);
      return;
    }
    const replied: Replied = (reply) => {
      const error = reply.ok
        ? undefined
        : this.#failure(reply, printable(request.lock) || undefined, request.op === "configure");
      if (grant && this.#held.has(grant) && error instanceof LostError) this.#lose(grant, error);
      if (grant?.lost || error) outcome.reject(grant?.lost ?? error);
      else outcome.resolve(reply);
    };
    this.#send(request, replied, (ended) => outcome.reject(grant?.lost ?? ended));
  }

  /** A lock that this client took for held, and that the daemon does not, is lost. */
  #failure(reply: Message, lock: string | undefined, ofPool = false): DistrilockError {
    const error = refused(this.server, reply, lock, ofPool);
    return error.code === "not_held" ? new LostError(error.message, error.lock) : error;
  }

  acquire(ticket: PendingAcquire): void {
    const { names, request } = ticket.params;
    const why = this.acquireError(names);
    this.#tickets.add(ticket);
    if (why) this.#refuse(ticket, why);
    else if (names.some((name) => this.#names.has(name))) this.#deferred.add(ticket);
    else {
      this.#deferred.delete(ticket);
      for (const name of names) this.#names.set(name, "acquiring");
      ticket.request = this.#send(request, (reply, validUntil) =>
        this.#acquired(ticket, reply, validUntil, ticket.params.waits && validUntil !== undefined),
      );
    }
  }

  /** Takes over the acquire that was the last request of the handshake. */
  adopt(ticket: PendingAcquire, sent: number, isDirect: boolean): void {
    this.#isDirect = isDirect;
    this.#tickets.add(ticket);
    for (const name of ticket.params.names) this.#names.set(name, "acquiring");
    ticket.request = this.#lastId;
    // A handshake has no heartbeats. After a slow one the silence counts from now, which is safe
    // because the program then gets the grant only after the answer to a later request.
    const isLate = this.#now - sent > this.timing.heartbeatWithin(this.timing.certainMin);
    const replied: Replied = (reply, until) => {
      const isOld = until !== undefined && this.#now - sent > this.timing.heartbeatWithin(until - sent);
      this.#acquired(ticket, reply, until, isLate || isOld);
    };
    this.#expect(ticket.request, { sent, replied });
    if (isLate) this.deadline = this.#now + this.timing.silenceMax;
  }

  /** Why the client cannot ask for these names. */
  acquireError(names: string[]): DistrilockError | undefined {
    const over = this.#unusable() ?? this.#revoked;
    if (over) return over;
    const { stopWithin, stopMax } = this.timing;
    if (stopWithin > stopMax) {
      const text = `this program needs ${stopWithin} ms to stop, and the file server's lease allows ${stopMax} ms`;
      return new TooSlowError(`${this.server}: ${text}; lower stopWithinMs, or raise the server's lease time`);
    }
    const isWanted = (name: string) => this.#names.has(name) && this.#names.get(name) !== "leaving";
    const taken = names.find((name) => this.reserved.has(name) || isWanted(name));
    if (taken === undefined) return undefined;
    const remedy = "to make tasks wait for each other, use the package's lock() or run()";
    return new AlreadyHeldError(`this client already holds the lock ${taken}, or is acquiring it; ${remedy}`, taken);
  }

  #refuse(ticket: PendingAcquire, why: unknown): void {
    this.#tickets.delete(ticket);
    this.#deferred.delete(ticket);
    ticket.reject(why);
  }

  #acquired(ticket: PendingAcquire, reply: Message, validUntil: number | undefined, renews: boolean): void {
    const { params } = ticket;
    if (!reply.ok) {
      this.#refuse(ticket, params.refusal(this.server, reply));
      this.#free(params.names);
      return;
    }
    const grant = new Grant(params.read(reply), params.resources);
    ticket.grant = grant;
    this.#held.add(grant);
    for (const name of params.names) this.#names.set(name, grant);
    if (!this.#tickets.has(ticket)) this.release(grant);
    else if (renews) {
      // It counts from when the request was sent, perhaps long ago. One more heartbeat renews it.
      this.#send({ op: "ping" }, (_, renewed) => this.#deliver(ticket, grant, renewed ?? validUntil));
    } else this.#deliver(ticket, grant, validUntil);
  }

  #deliver(ticket: PendingAcquire, grant: Grant, validUntil: number | undefined): void {
    if (validUntil !== undefined) grant.provenUntil = Math.max(grant.provenUntil ?? -Infinity, validUntil);
    this.#earliest = Math.min(this.#earliest, grant.until);
    this.advance(this.#now);
    this.#schedulePing();
    if (grant.lost) this.abandon(ticket, grant.lost);
    else if (this.#tickets.delete(ticket)) ticket.resolve(grant);
  }

  /** Adds a holder to a shared grant, if that is still held. The last release is the real one. */
  join({ locks, claim }: Grant): Grant | undefined {
    for (const held of claim.grants) {
      if (!this.#held.has(held)) continue;
      if (held.lost) break;
      const grant = new Grant(locks, [], claim);
      grant.provenUntil = held.provenUntil;
      this.#held.add(grant);
      return grant;
    }
    return undefined;
  }

  /** Ends a wait. A grant that is on its way, or that the program has not taken, is released. */
  abandon(ticket: PendingAcquire, why: unknown): void {
    const isAsking = this.#tickets.has(ticket) && ticket.request !== undefined;
    this.#refuse(ticket, why);
    if (ticket.grant) this.release(ticket.grant);
    else if (isAsking) {
      for (const name of ticket.params.names) this.#names.set(name, "leaving");
      if (ticket.params.waits) this.#send({ op: "cancel", request: ticket.request });
    }
  }

  /**
   * Releases a grant. The outcome is an error unless the daemon confirms that it was held.
   * `isUnaware` says that the program releases it without having learnt of any loss.
   */
  release(grant: Grant, outcome?: Resolvers<void>, { isUnaware = false } = {}): void {
    const names = [...grant.claim.names];
    // A revoked lock that is released in time was held until then.
    const isKept = grant.lost instanceof RevokedError && !this.#unusable() && this.#now < grant.until;
    const finish = () => (grant.lost ? outcome?.reject(grant.lost) : outcome?.resolve());
    if (grant.lost && !isKept) finish();
    // Nobody has chosen to end the work if the daemon stops. That is a loss, unless the work cannot
    // have been cut short.
    const isStopped = isStop(grant.lost);
    const isComplete = isStopped && isKept && isUnaware;
    const confirmed = () => {
      if (isStopped && !isComplete) finish();
      else outcome?.resolve();
    };
    // The end may be old news, and somebody else may have had the lock since.
    const ended = (why: DisconnectedError) => {
      const text = `the lock ${names[0]} may have been lost, since its release was not confirmed: ${why.message}`;
      this.#lose(grant, this.#revoked ? copyOf(this.#revoked, 0) : new LostError(text, names[0]));
      finish();
    };
    const onPong = () => {
      grant.claim.grants.delete(grant);
      if (grant.lost instanceof RevokedError) confirmed();
      else finish();
    };
    const onReleased: Replied = (reply) => {
      if (reply.ok || (isComplete && flag(reply.released, reply.message === STOPS))) {
        confirmed();
      } else {
        const error = this.#failure(reply, names[0]);
        if (error instanceof LostError) this.#lose(grant, error);
        outcome?.reject(grant.lost ?? error);
      }
      // If one of several was lost meanwhile, the daemon has released none.
      if (reply.ok || names.length === 1) this.#free(names);
      else for (const lock of names) this.#send({ op: "release", lock }, () => this.#free([lock]));
    };

    if (this.#held.has(grant)) grant.claim.holders--;
    if (!this.#held.has(grant) || this.#unusable() || names.length === 0) {
      finish();
    } else if (grant.claim.holders > 0) {
      // Others keep the lock. The daemon would report its loss before it answers a ping.
      this.#send({ op: "ping" }, onPong, ended);
    } else {
      for (const name of names) this.#names.set(name, "leaving");
      const request = names.length === 1 ? { op: "release", lock: names[0] } : { op: "release", locks: names };
      this.#send(request, onReleased, ended);
    }
    this.#held.delete(grant);
  }

  #free(names: string[]): void {
    for (const name of names) this.#names.delete(name);
    if (this.#deferred.size === 0) return;
    for (const ticket of [...this.#deferred]) {
      if (ticket.params.names.some((name) => names.includes(name))) this.acquire(ticket);
    }
  }

  /** Handles a message from the daemon. An invalid one ends the session. */
  receive(line: string): void {
    if (this.ended || !line.trim()) return;
    try {
      this.#dispatch(masked(decode(line), this.#token));
    } catch (error) {
      this.protocolError(messageOf(error));
    }
  }

  /**
   * Ends the session after an invalid message. The daemon may still keep the locks while the work
   * stops.
   */
  protocolError(what: string): void {
    this.end(`the daemon broke the protocol: ${what}`);
  }

  #dispatch(message: Message): void {
    const { event, id, ok, valid_ms } = message;
    if (typeof event === "string" && id === undefined && ok === undefined) this.#event(message);
    else if (event !== undefined || typeof ok !== "boolean") throw new Error("neither a reply nor an event");
    else if (id === undefined && !ok) this.end(`the daemon closed the connection: ${printable(message.message)}`);
    else {
      const pending = this.#pending.get(id);
      if (!pending) throw new Error("a reply to no request");
      const validUntil = valid_ms === undefined ? undefined : pending.sent + this.timing.valid(valid_ms);
      this.#pending.delete(id);
      this.replies++;
      this.deadline = Math.max(this.deadline, pending.sent + this.timing.silenceMax);
      pending.replied?.(message, validUntil);
    }
  }

  #event(message: Message): void {
    const { event } = message;
    if (event === "revoke") this.#revoke(message);
    if (event === "lost" || event === "suspect") this.#hadTrouble = true;
    if (event === "locks") this.watcher?.(message);
    const lock = printable(message.lock);
    const grant = this.#names.get(lock);
    if (!(grant instanceof Grant)) return;
    // After `revoke`, `lost` is for older clients: the daemon keeps the lock until it is released.
    if (event === "lost" && !this.#revoked) {
      grant.claim.names.delete(lock);
      const reason = printable(message.reason, "the daemon gives no reason");
      this.#lose(grant, new LostError(`${this.server}: the lock ${lock} is lost: ${reason}`, lock));
      this.#free([lock]);
    } else if (event === "suspect") {
      grant.claim.suspects.set(lock, this.#now + this.timing.valid(message.valid_ms));
      this.#earliest = Math.min(this.#earliest, grant.until);
      this.advance(this.#now);
    } else if (event === "held") grant.claim.suspects.delete(lock);
  }

  #revoke(message: Message): void {
    const after = this.#left(unsigned(message.after_ms ?? 0, "after_ms"), this.#now);
    this.#stoppedBy = Math.max(this.#now, this.present) + after;
    const by = printable(message.by, "the daemon");
    const text =
      `${this.server}: the locks of this client are revoked by ${by}: ${printable(message.reason, "no reason is given")}; ` +
      `stop the work and release them within ${after} ms`;
    this.#revoked = new RevokedError(text, after, by, message.replaced === true);
    // In a replacement, `by` is whatever the newer client calls itself.
    if (flag(message.stop, by === "the daemon") && !this.#revoked.replaced) markAsStop(this.#revoked);
    for (const grant of this.#held) this.#lose(grant, this.#revoked);
    if (this.timing.hasLockDelay && !this.#isLeaving) this.#send({ op: "stopping" });
    for (const ticket of this.#tickets) this.abandon(ticket, this.#revoked);
  }
}
