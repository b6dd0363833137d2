import { LOCK_RULES, type LockOptions, lockName, type Names } from "./asked.js";
import type { Opened, Route } from "./connect.js";
import type { Connection } from "./connection.js";
import { BusyError, type DisconnectedError, DistrilockError } from "./errors.js";
import { acquire, optionsAndWork, type RunArguments, workUnder } from "./holding.js";
import type { Lock } from "./lock.js";
import { checkOptions, FLAG, SIGNAL } from "./options.js";
import { LIST_MAX, type Listed, listed, type Peeked, type Snapshot, view, type Welcome } from "./views.js";
import { snapshots } from "./watch.js";
import type { Message } from "./wire.js";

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
  #closing: Promise<void> | undefined;

  /** Use `connect()` to get one. */
  constructor(opened: Opened) {
    if (!opened?.connection) throw new TypeError("use await connect() to get a client");
    this.#connection = opened.connection;
    this.#route = opened.route;
    this.welcome = opened.welcome;
    this.server = opened.connection.session.server;
    this.stopWithinMs = opened.connection.session.timing.stopWithin;
  }

  /** Why the connection has ended, if it has. A client never connects again by itself. */
  get ended(): DisconnectedError | undefined {
    this.#connection.step();
    return this.#connection.session.ended;
  }

  /** Acquires the locks, all or none. Rejects with a BusyError if `waitMs` runs out. */
  lock(names: Names, options: LockOptions = {}): Promise<Lock> {
    return acquire(this.#connection, names, options);
  }

  /** Like `lock`, but `waitMs` defaults to 0, and the result is null if the lock is busy. */
  async tryLock(names: Names, options: LockOptions = {}): Promise<Lock | null> {
    checkOptions(options, LOCK_RULES);
    try {
      return await this.lock(names, { ...options, waitMs: options.waitMs ?? 0 });
    } catch (error) {
      if (error instanceof BusyError) return null;
      throw error;
    }
  }

  /**
   * Acquires the locks, does the work, releases them, and returns the work's result. The work's
   * signal aborts if they are lost, or if `options.signal` aborts. After a loss, `run` rejects.
   */
  async run<T>(names: Names, ...rest: RunArguments<LockOptions, T>): Promise<T> {
    const [options, work] = optionsAndWork(rest);
    return workUnder(this.#connection, await this.lock(names, options), options?.signal, work);
  }

  /** Reports who holds a lock. */
  async peek(name: string, options: LookOptions = {}): Promise<Peeked> {
    checkOptions(options, { everywhere: FLAG });
    return view(await this.#ask({ op: "peek", lock: lockName(name), all: options.everywhere || undefined }));
  }

  /** Lists the locks that are held or waited for; with `runs`, also how jobs last ran. */
  async list(options: LookOptions & { runs?: boolean | undefined } = {}): Promise<Listed[]> {
    checkOptions(options, { everywhere: FLAG, runs: FLAG });
    const runs = options.runs || undefined;
    const locks: Listed[] = [];
    while (locks.length <= LIST_MAX) {
      const reply = await this.#ask({ op: "list", after: locks.at(-1)?.lock, all: options.everywhere || runs, runs });
      const page = listed(reply);
      locks.push(...page);
      if (!reply.more || page.length === 0) return locks;
    }
    throw new DistrilockError(`${this.server}: its list of locks does not end; is it a distrilock daemon?`);
  }

  /**
   * Yields the locks that have been held or waited for longer than a second: now, and after each
   * change. A slow reader misses the states in between, but never the last one.
   */
  watch(options: LookOptions & { signal?: AbortSignal | undefined } = {}): AsyncGenerator<Snapshot, void> {
    checkOptions(options, { everywhere: FLAG, signal: SIGNAL });
    return snapshots(this.#connection, this.#route, options.everywhere ?? false, options.signal);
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
    this.#closing ??= this.#connection.call<void>((session, outcome) => session.bye(() => outcome.resolve()));
    return this.#closing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
