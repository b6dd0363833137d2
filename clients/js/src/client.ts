import {
  acquire,
  isCycle,
  obtainDedicated,
  optionsAndWork,
  type RunArguments,
  type WaitContext,
  workUnder,
} from "./acquire.js";
import type { Connection } from "./connection.js";
import { outwaitCycle } from "./cycle.js";
import { BusyError, type DisconnectedError, DistrilockError, IncompleteListError } from "./errors.js";
import { ExtraConnections } from "./extra-connections.js";
import { type HistoryOptions, readHistory } from "./history.js";
import { WaitLimit } from "./limit.js";
import { connectionOf, grantOf, isHeld, Lock } from "./lock.js";
import type { Message } from "./message.js";
import { lockName } from "./names.js";
import { checkOptions, FLAG, SIGNAL, TEXT } from "./options.js";
import { asHolder } from "./own-holds.js";
import {
  AcquireParams,
  checkModeApplies,
  LOCK_RULES,
  type LockOptions,
  type Names,
  withoutSelfReplace,
} from "./params.js";
import type { Opened, Route } from "./route.js";
import { type Change, type Configured, configure, partsOf, readSettings, type Settings } from "./settings.js";
import { checkSkip, refuseWork } from "./usage.js";
import {
  type History,
  LIST_MAX,
  type Listed,
  listed,
  type Peeked,
  type Snapshot,
  view,
  type Welcome,
} from "./views.js";
import { snapshots } from "./watch.js";

export interface LookOptions {
  /** Includes what the other daemons of the lock directory show. */
  everywhere?: boolean | undefined;
}

/** A connection to a daemon: one session, which may hold many locks. `await using` closes it. */
export class Client implements AsyncDisposable {
  /** The server that answered. */
  readonly server: string;
  readonly welcome: Welcome;
  /** How long the work may go on after a lock is lost by this client's own clock. */
  readonly stopWithinMs: number;
  readonly #connection: Connection;
  readonly #route: Route;
  readonly #extras: ExtraConnections;
  /** How often `lock` was called. */
  #calls = 0;
  /** The latest change that is under way. The parts of two must not mix. */
  #configuring: Promise<Configured> | undefined;
  #closing: Promise<void> | undefined;

  /** Use `connect()` to get one. */
  constructor(opened: Opened) {
    if (!opened?.connection) throw new TypeError("use await connect() to get a client");
    this.#connection = opened.connection;
    this.#route = opened.route;
    this.#extras = new ExtraConnections(opened);
    this.welcome = opened.welcome;
    this.server = opened.connection.session.server;
    this.stopWithinMs = opened.connection.session.timing.stopWithin;
  }

  /** Why the connection has ended, if it has. A client never connects again by itself. */
  get ended(): DisconnectedError | undefined {
    this.#connection.step();
    return this.#connection.session.ended;
  }

  /** Acquires the locks, all or none. Rejects with a BusyError if `waitMs` expires. */
  async lock(names: Names, options: LockOptions = {}): Promise<Lock> {
    // biome-ignore lint/complexity/noArguments: a rest parameter would be part of the type
    refuseWork(arguments);
    const { session } = this.#connection;
    checkModeApplies(names, options);
    options = withoutSelfReplace(names, options, this.#route.outerRuns);
    const params = new AcquireParams(names, options, this.stopWithinMs);
    const context = { limit: new WaitLimit(options.waitMs), outerRuns: this.#route.outerRuns };
    const [call, hadNames] = [++this.#calls, session.hasNames];
    // A request with `replace` cannot ask again after a refusal: it might replace a newer one.
    if (options.replace && hadNames && this.#enclosingLocks().length === 0)
      return this.#lockDedicated(params, options, context);
    try {
      return await acquire(this.#connection, params, options, context);
    } catch (error) {
      const wasAlone = !hadNames && call === this.#calls && params.names.length === 1;
      if (!isCycle(error) || wasAlone || options.replace) throw error;
      const enclosing = this.#enclosingLocks().map(grantOf);
      return outwaitCycle(this.#connection, params, options, context, { refusal: error, enclosing });
    }
  }

  /** The locks of this connection under which the caller works, as far as that can be known. */
  #enclosingLocks(): Lock[] {
    const locks = this.#route.enclosingLocks?.getStore() ?? [];
    return locks.filter((lock) => connectionOf(lock) === this.#connection && isHeld(lock));
  }

  /**
   * Waits on a connection of its own, which the daemon does not link to the client's other locks.
   */
  async #lockDedicated({ names, wanted }: AcquireParams, options: LockOptions, context: WaitContext): Promise<Lock> {
    const { session } = this.#connection;
    const acquireError = session.acquireError(names);
    if (acquireError) throw acquireError;
    for (const name of names) session.reserved.add(name);
    let connection: Connection | undefined;
    const end = () => {
      for (const name of names) session.reserved.delete(name);
      connection?.drop();
    };
    try {
      connection = await this.#extras.openForLocks(options.signal, context.limit.connectMs);
      const waitMs = Math.max(context.limit.leftMs, context.limit.minimumMs, 1);
      const params = new AcquireParams(wanted, { ...options, waitMs }, connection.session.timing.stopWithin);
      const grant = await obtainDedicated(connection, params, options, context);
      return new Lock(connection, grant, end);
    } catch (error) {
      end();
      throw error;
    }
  }

  /** Like `lock`, but `waitMs` defaults to 0, and the result is null if the lock is busy. */
  async tryLock(names: Names, options: LockOptions = {}): Promise<Lock | null> {
    // biome-ignore lint/complexity/noArguments: a rest parameter would be part of the type
    refuseWork(arguments);
    checkOptions(options, LOCK_RULES);
    try {
      return await this.lock(names, { ...options, waitMs: options.waitMs ?? 0 });
    } catch (error) {
      if (!(error instanceof BusyError)) throw error;
      checkSkip(error);
      return null;
    }
  }

  /**
   * Acquires the locks, does the work, releases them, and returns the work's result. The work's
   * signal aborts if they are lost, or if `options.signal` aborts. After a loss, `run` rejects.
   */
  async run<T>(names: Names, ...rest: RunArguments<LockOptions, T>): Promise<T> {
    const [options, work] = optionsAndWork(rest);
    const lock = await this.lock(names, options);
    const working = () => workUnder(connectionOf(lock), lock, options?.signal, work);
    return asHolder(this.#route, lock, working);
  }

  /** Reports who holds a lock. */
  async peek(name: string, options: LookOptions = {}): Promise<Peeked> {
    checkOptions(options, { everywhere: FLAG });
    return view(await this.#ask({ op: "peek", lock: lockName(name), all: options.everywhere || undefined }));
  }

  /**
   * Lists the locks that are held or waited for; with `runs`, also how jobs last ran. If a part may
   * be missing, it rejects with an IncompleteListError, which has the rest.
   */
  async list(options: LookOptions & { runs?: boolean | undefined } = {}): Promise<Listed[]> {
    checkOptions(options, { everywhere: FLAG, runs: FLAG });
    const runs = options.runs || undefined;
    const locks: Listed[] = [];
    let missing: string | undefined;
    while (locks.length <= LIST_MAX) {
      const reply = await this.#ask({ op: "list", after: locks.at(-1)?.lock, all: options.everywhere || runs, runs });
      const page = listed(reply);
      locks.push(...page);
      if (reply.incomplete) missing = JSON.stringify(reply.incomplete);
      else if (reply.unlisted) missing = "other daemons have more locks than they show; ask those daemons";
      if (reply.more && page.length > 0) continue;
      if (reply.more) missing = "it does not advance";
      if (missing) throw new IncompleteListError(`${this.server}: the list is incomplete: ${missing}`, locks);
      return locks;
    }
    throw new DistrilockError(`${this.server}: its list of locks does not end; is it a distrilock daemon?`);
  }

  /**
   * Yields the locks that have been held or waited for longer than a second: now, and after each
   * change. A slow reader misses the states in between, but never the last one. The watch has a
   * connection of its own, and goes on until you close the client.
   */
  watch(options: LookOptions & { signal?: AbortSignal | undefined } = {}): AsyncGenerator<Snapshot, void> {
    checkOptions(options, { everywhere: FLAG, signal: SIGNAL });
    return snapshots(this.#extras, options.everywhere ?? false, options.signal);
  }

  /** Reads the sizes, members, hosts and pauses of all names, or of one. */
  async settings(name?: string): Promise<Settings[]> {
    checkOptions({ name }, { name: TEXT });
    return readSettings((request) => this.#ask(request), this.server, name);
  }

  /**
   * Changes the settings of the lock directory, by all of these changes or by none. Resolves once
   * every daemon honours them, except those in the result's `unconfirmed`.
   */
  async configure(...changes: Change[]): Promise<Configured> {
    const parts = partsOf(changes);
    const send = () => configure((request) => this.#ask(request), parts);
    const own = this.#configuring?.then(send, send) ?? send();
    this.#configuring = own;
    return own.finally(() => {
      if (this.#configuring === own) this.#configuring = undefined;
    });
  }

  /**
   * Reads the holds and waits of a second or more, at all daemons. If a part may be missing, it
   * rejects with an IncompleteHistoryError, which has the rest.
   */
  history(options: HistoryOptions = {}): Promise<History> {
    return readHistory((request) => this.#ask(request), this.server, options);
  }

  /** Resolves when the daemon has answered. */
  async ping(): Promise<void> {
    await this.#ask({ op: "ping" });
  }

  #ask(request: Message): Promise<Message> {
    return this.#connection.call((session, outcome) => session.ask(request, outcome));
  }

  /** Releases everything and closes the connection. Locks that are still held count as lost. */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    await Promise.all([this.#extras.close(this.#connection.session.closed), this.#connection.bye()]);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
