// What the client needs of a transport. Node and browsers each have their own.

import type { Clock } from "./clock.js";

/** What has happened on a link. Times are those of its clock. */
export type LinkEvent =
  | {
      kind: "opened";
      /** Whether nobody on the way can read it. */
      isPrivate: boolean;
      /** Its ends, for the request `timing`. Only a link that never closes by itself names them. */
      address?: string | undefined;
    }
  | { kind: "line"; line: string; at: number }
  | { kind: "pinged"; id: string; at: number }
  | { kind: "unreadable" }
  | { kind: "closed"; why: string; code?: string };

export interface Link {
  readonly clock: Clock;
  /** Whether it cannot have dialled yet, because the program is still setting it up. */
  readonly isStarting?: boolean;
  /** Is called when there is something to take. */
  onReady: () => void;
  /** Is called when the program ends, or when its page is left and may run again later. */
  onLeave?: (mayReturn: boolean) => void;
  /** The oldest report that has not been taken. */
  take(): LinkEvent | undefined;
  send(lines: string[]): void;
  /** Sends heartbeats at this interval whenever the program sends nothing; 0 stops that. */
  setFallbackHeartbeat?(everyMs: number): void;
  /** Whether the link keeps the process alive. */
  keepAlive?(keeps: boolean): void;
  /** Closes it, after a last line unless the connection has broken. */
  close(lastLine?: string): void;
}
