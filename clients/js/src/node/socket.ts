// The link for Node, Bun and Deno: the program's end of a socket that thread.cts owns. Its reports
// can be taken without the event loop, so even code that never awaits learns of a loss.

import { readlinkSync } from "node:fs";
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import { isLoopback, type Server } from "../address.js";
import { monotonic } from "../clock.js";
import type { Link, LinkEvent } from "../link.js";
import { LINE_BYTES_MAX, printable } from "../wire.js";
import type { TlsOptions } from "./certificates.js";
import { atExit, listenForExit, writtenFlag } from "./exit.js";
import { orNothing } from "./files.js";
import type { Dial, ThreadCommand, ThreadEvent } from "./thread.cjs";
import { source } from "./thread-source.js";
import { hostClock, ThreadClock } from "./time.js";

const NOBODY_LISTENS = /ECONNREFUSED|ENOENT/;

const REMEDIES: [code: RegExp, remedy: string][] = [
  [NOBODY_LISTENS, "start the daemon (systemctl start distrilock.socket, or distrilockd), or check the address"],
  [/EACCES/, "join the socket's group, or use TCP"],
  [/ENOTFOUND|EAI_AGAIN/, "check the host's name"],
  [
    /CERTIFICATE_REQUIRED/,
    "it serves only clients with a certificate; name yours with cert and key; " +
      "for a token alone, start the daemon with --tls-client-auth optional",
  ],
  [/ALERT/, "it does not accept this client's certificate; the daemon's log says why"],
  [/ALTNAME/, "connect to a name that is in the certificate"],
  [/EXPIRED|NOT_YET_VALID/, "renew the certificate, or check this host's clock"],
  [/UNABLE_TO|SELF_SIGNED/, "name the certificate's authority with ca or $DISTRILOCK_CA"],
  [/MISMATCH/, "name the key that belongs to the certificate"],
  [/ERR_SSL/, "check the address: the usual ports are 40800 for tcp:// and 40802 for tls://"],
];

/**
 * Whether the port that wakes the program can carry the reports too, which halves the messages.
 * In Node, `receiveMessageOnPort` returns the oldest message that no listener has got. In Deno it
 * can overtake one that is on its way to a listener, so other runtimes get a second port.
 */
const hasOrderedPorts = !process.versions.bun && !process.versions.deno;

/** One thread serves all links, and keeps no process alive. */
let thread: Worker | undefined;
let threadFailure = "it was stopped";
let isOnline = false;

function startThread(): Worker {
  // The program's flags would load its preloads and loaders once more.
  const worker = new Worker(source, { eval: true, execArgv: [], env: {} });
  isOnline = false;
  worker.on("online", () => {
    isOnline = true;
  });
  worker.on("error", (error: Error) => {
    threadFailure = error.message;
  });
  worker.on("exit", () => {
    thread = undefined;
  });
  worker.unref();
  return worker;
}

/** Whether this is the address of the packaged daemon, and the administrator has masked that. */
function isTurnedOff({ text }: Server): boolean {
  if (text !== "tcp://127.0.0.1:40800" && text !== "unix:/run/distrilock/distrilock.sock") return false;
  return orNothing(() => readlinkSync("/etc/systemd/system/distrilock.service")) === "/dev/null";
}

function remedyOf(server: Server, code: string): string | undefined {
  // A second daemon would grant the locks that the right one has granted.
  if (NOBODY_LISTENS.test(code) && isTurnedOff(server)) {
    return "this host's own daemon is turned off (masked), so name the right server in /etc/distrilock/client.toml";
  }
  return REMEDIES.find(([codes]) => codes.test(code))?.[1];
}

/** Reports the end of a link, with a remedy if its code has one. */
function closedEvent(server: Server, why: string, code: string | undefined): LinkEvent {
  const remedy = remedyOf(server, code ?? "");
  return { kind: "closed", why: printable(why.trim()) + (remedy ? `; ${remedy}` : ""), code };
}

export class SocketLink implements Link {
  readonly clock = hostClock();
  onReady = () => {};
  onLeave = (_mayReturn: boolean) => {};
  readonly #exited = () => this.onLeave(false);
  readonly #channel: MessagePort;
  readonly #reports: MessagePort;
  /** The reports that the listener has got. They are older than those in the port. */
  readonly #delivered: ThreadEvent[] = [];
  /** Follows the last report of a thread that has ended. */
  readonly #last: ThreadEvent[] = [];
  readonly #server: Server;
  readonly #isTcp: boolean;
  readonly #threadClock = new ThreadClock();
  /** Without shared memory, the thread gets a copy that stays 1, and never stops its heartbeats. */
  readonly #isBusy = "SharedArrayBuffer" in globalThis ? new Int32Array(new SharedArrayBuffer(4)) : Int32Array.of(1);
  #heartbeatMs = 0;
  /** The sleep that was known when there was last nothing to take. */
  #sleptBefore = 0;

  constructor(server: Server, tls: TlsOptions | undefined) {
    const { transport, host, port } = server;
    if (transport.startsWith("ws")) throw new Error("WebSocket is for browsers; in Node, use tcp://, tls:// or unix:");
    this.#server = server;
    this.#isTcp = transport === "tcp";
    const { port1, port2: channel } = new MessageChannel();
    const address = transport === "unix" ? { path: host } : { host, port };
    const separate = hasOrderedPorts ? undefined : new MessageChannel();
    const reports = separate?.port2;
    const dial: Dial = { channel, reports, isBusy: this.#isBusy, address, tls, lineBytesMax: LINE_BYTES_MAX };
    thread ??= startThread();
    thread.postMessage(dial, reports ? [channel, reports] : [channel]);
    this.#channel = port1;
    this.#reports = separate?.port1 ?? port1;
    port1.on("message", (notice: ThreadEvent | null) => {
      if (notice) this.#delivered.push(notice);
      this.onReady();
    });
    port1.on("close", () => {
      this.#last.push({ kind: "closed", why: `the connection's thread ended: ${threadFailure}` });
      this.onReady();
    });
    listenForExit();
    atExit.add(this.#exited);
  }

  get isStarting(): boolean {
    return !isOnline;
  }

  #nextNotice(): ThreadEvent | undefined {
    if (!atExit.has(this.#exited)) return this.#last.shift();
    return this.#delivered.shift() ?? receiveMessageOnPort(this.#reports)?.message ?? this.#last.shift();
  }

  take(): LinkEvent | undefined {
    this.clock.now();
    const notice = this.#nextNotice();
    // The thread's clock does not count sleep. If the host slept meanwhile, a heartbeat counts as
    // sent before that, and a line as received after it.
    if (Array.isArray(notice)) {
      const [line, at] = notice;
      this.clock.now();
      return { kind: "line", line, at: this.#threadClock.latest(at) + this.clock.slept };
    }
    switch (notice?.kind) {
      case "pinged":
        return { ...notice, at: notice.at + this.#sleptBefore };
      case "unreadable":
        return notice;
      case "opened":
        return { kind: "opened", isPrivate: !this.#isTcp || isLoopback(notice.peer), address: notice.address };
      case "closed":
        return closedEvent(this.#server, notice.why, notice.code);
      default:
        this.#sleptBefore = this.clock.slept;
        return undefined;
    }
  }

  send(lines: string[]): void {
    this.#channel.postMessage([`${lines.join("\n")}\n`, monotonic()] satisfies ThreadCommand);
  }

  setFallbackHeartbeat(everyMs: number): void {
    Atomics.store(this.#isBusy, 0, everyMs > 0 ? 1 : 0);
    if (everyMs === 0 || everyMs === this.#heartbeatMs) return;
    this.#channel.postMessage(everyMs);
    this.#heartbeatMs = everyMs;
  }

  keepAlive(keeps: boolean): void {
    if (keeps) this.#channel.ref();
    else this.#channel.unref();
  }

  close(lastLine?: string): void {
    if (!atExit.delete(this.#exited)) return;
    if (lastLine) this.#channel.postMessage({ last: `${lastLine}\n`, written: writtenFlag() } satisfies ThreadCommand);
    // The thread sees the channel close only once this event loop runs, which may be blocked.
    this.#channel.postMessage("close" satisfies ThreadCommand);
    this.#channel.close();
    this.#reports.close();
  }
}
