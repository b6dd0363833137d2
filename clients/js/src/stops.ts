// Which stops of daemons the program has learnt of.
//
// A stop takes all locks of that daemon, on every connection. A program that sees it on one lock
// may end the work of any other early, so none of their releases may then pass for a success.

import type { LostError } from "./errors.js";
import { isStop } from "./grant.js";
import type { Message } from "./message.js";

/** How often a connection has shown a stop to the program. */
let count = 0;
/** That count at each daemon's latest such stop. */
const latest = new Map<string, number>();

/** One connection's access to that knowledge. Make it before the hello is sent. */
export class StopNotice {
  #daemon = "";
  /** Stops up to this count were those of earlier processes of the daemon. */
  readonly #countBefore = count;
  #isRecorded = false;

  /** These two members are the same at all of a daemon's addresses. */
  setDaemon(welcome: Message): void {
    this.#daemon = JSON.stringify([welcome.node, welcome.directory_id]);
  }

  /** Call this before the program learns of a loss. */
  record(lost: LostError | undefined): void {
    // An old lock that is read again says nothing about the daemon's next process.
    if (!isStop(lost) || this.#isRecorded) return;
    this.#isRecorded = true;
    latest.set(this.#daemon, ++count);
  }

  /** Whether the program has learnt of the daemon's stop, through any connection. */
  get isSeen(): boolean {
    return count > this.#countBefore && (latest.get(this.#daemon) ?? 0) > this.#countBefore;
  }
}
