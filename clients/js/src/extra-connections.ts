// A client's further connections to its daemon. They end when the program closes the client, but
// not with the client's own connection, which a proxy may end for being idle.
//
// A client opens one for a watch, and for `replace` beside other locks.

import { open } from "./connect.js";
import type { Connection } from "./connection.js";
import { ConnectError, type DisconnectedError } from "./errors.js";
import { onAbort } from "./options.js";
import type { Opened } from "./route.js";

export class ExtraConnections {
  #closed: DisconnectedError | undefined;
  readonly #first: Opened;
  readonly #attempts = new Set<AbortController>();
  readonly #connections = new Set<Connection>();

  constructor(first: Opened) {
    this.#first = first;
  }

  async open(signal: AbortSignal | undefined, withinMs?: number): Promise<Opened> {
    const ended = this.#closed ?? this.#first.connection.session.ended;
    if (ended) throw ended;
    const attempt = new AbortController();
    const stopListening = onAbort(signal, (reason) => attempt.abort(reason));
    this.#attempts.add(attempt);
    try {
      const opened = await open(this.#first.route, attempt.signal, withinMs);
      const { connection } = opened;
      this.#connections.add(connection);
      connection.onEnded.add(() => this.#connections.delete(connection));
      if (attempt.signal.aborted) connection.drop();
      attempt.signal.throwIfAborted();
      return opened;
    } finally {
      this.#attempts.delete(attempt);
      stopListening();
    }
  }

  /** Opens a connection whose locks exclude those of the client. */
  async openForLocks(signal: AbortSignal | undefined, withinMs: number): Promise<Connection> {
    const { connection, welcome } = await this.open(signal, withinMs);
    if (welcome.directoryId === this.#first.welcome.directoryId) return connection;
    connection.drop();
    throw new ConnectError(
      `${connection.session.server} leads to daemons with different lock directories, whose locks do not exclude ` +
        "each other; give them the same directory",
    );
  }

  /** Releases the locks of all of them, and ends them. */
  async close(why: DisconnectedError): Promise<void> {
    this.#closed = why;
    for (const attempt of this.#attempts) attempt.abort(why);
    const end = (each: Connection) => (each.session.hasNames ? each.bye() : each.drop());
    await Promise.all([...this.#connections].map(end));
  }
}
