// The fast link of Node: the program reads and writes the socket itself, since a hop to a thread
// and back takes as long as the daemon's answer. While its event loop is blocked, standby.cts takes
// over.
//
// Both threads use the descriptor, under a mutex, so the event loop must only say that there is
// something to read. It does that for an empty buffer (UV_ENOBUFS). The descriptor and the callback
// are internals of Node, so this link is used only where it is tested.
//
// That is Node 20.16 to 26 on Linux. Elsewhere, with TLS, and if a mock or a tracer has replaced
// `net.connect` or a socket's `connect`, every request passes through the worker thread.

import type { Socket } from "node:net";
import { performance } from "node:perf_hooks";
import { MessageChannel, type MessagePort, receiveMessageOnPort } from "node:worker_threads";
import { isLoopback, type Server } from "../address.js";
import { after, monotonic } from "../clock.js";
import type { Link, LinkEvent } from "../link.js";
import { LINE_BYTES_MAX } from "../wire.js";
import { isSelfConnected, ownAddress } from "./endpoints.js";
import { atExit, listenForExit } from "./exit.js";
import { orNothing } from "./files.js";
import { closedEvent, isThreadStarting, orderThread, threadEnded } from "./socket.js";
import type { Cell, Shared, StandbyEvent } from "./standby.cjs";
import { hostClock } from "./time.js";

const NODE_MAJOR_MAX = 26;
/** Reading an empty socket throws, which is slow. So one that was just read counts as empty. */
const FRESH_MS = 1;
/** How long the daemon has to close the connection after the last line. */
const DRAIN_MS = 1000;
/**
 * A thread that keeps the mutex for this many seconds has died. A paused process uses up only one.
 */
const MUTEX_WAITS_MAX = 30;
/** Events that grant a time from their arrival. */
const TIMED_EVENT = /"event"\s*:\s*"(revoke|suspect)"/;
const NEWLINE = 10;

// Tests may have replaced the modules that `import` returns.
const net = process.getBuiltinModule?.("node:net");
const { existsSync, readSync, writeSync } = process.getBuiltinModule?.("node:fs") ?? {};

const NOTHING = Buffer.alloc(0);
const buffer = Buffer.alloc(65_536);

/** For how long the event loop has been doing anything other than waiting. */
const activeMs = (now = monotonic()) => now - performance.nodeTiming.idleTime;

/**
 * Whether `net.connect` makes one of Node's own sockets. Mocks and tracers replace one of these
 * functions, and their sockets have no descriptor, or another reader. They do not reach the thread.
 */
function hasOwnSockets(): boolean {
  const mentions = (code: unknown, word: string) =>
    typeof code === "function" && Function.prototype.toString.call(code).includes(word);
  return (
    mentions(net.connect, "new Socket(options)") && mentions(net.Socket.prototype.connect, "lookupAndConnect(this")
  );
}

export function canLinkDirectly({ transport }: Server): boolean {
  const { node, bun, deno, electron } = process.versions;
  const isTested = process.platform === "linux" && !(bun || deno || electron) && parseInt(node, 10) <= NODE_MAJOR_MAX;
  if (!net || !isTested || (transport !== "tcp" && transport !== "unix")) return false;
  if (!hasOwnSockets()) return false;
  // Fake timers and fake file systems do not reach the thread. The permission model throws.
  return !("clock" in process.nextTick) && orNothing(() => existsSync("/proc/self/fd")) === true;
}

function newShared(): Shared {
  const memory = new SharedArrayBuffer(72);
  let cells = 0;
  const cell = (value = 0) => new Float64Array(memory, ++cells * 8, 1).fill(value) as Cell;
  return {
    mutex: new Int32Array(memory, 0, 1),
    descriptor: cell(-1),
    heartbeatMs: cell(),
    isAwake: cell(),
    unwritten: cell(),
    reports: cell(),
    sentAt: cell(),
    aliveAt: cell(),
    emptyAt: cell(),
  };
}

export class DirectLink implements Link {
  readonly clock = hostClock();
  onReady = () => {};
  onLeave = (_mayReturn: boolean) => {};
  readonly #exited = () => this.onLeave(false);
  readonly #shared = newShared();
  readonly #socket: Socket;
  readonly #channel: MessagePort;
  readonly #events: LinkEvent[] = [];
  #state: "dialing" | "open" | "ended" | "closed" = "dialing";
  /** Is reported once the thread stands by. */
  #opened: LinkEvent | undefined;
  #hasStandby = false;
  #descriptor = -1;
  #heartbeatMs = 0;
  /** The start of a line, or nothing once a line was too long. */
  #input: Buffer | undefined = NOTHING;
  /** How many of the thread's reports have arrived. */
  #reports = 0;
  /** The clock, the known sleep and `activeMs` when this thread last read the socket. */
  #readAt = -Infinity;
  #sleptBefore = 0;
  #activeBefore = 0;

  constructor({ transport, host, port }: Server) {
    const { port1, port2: channel } = new MessageChannel();
    orderThread({ channel, shared: this.#shared });
    const address = transport === "unix" ? { path: host } : { host, port };
    const onread = { buffer: NOTHING, callback: () => true };
    this.#socket = net.connect({ ...address, allowHalfOpen: true, noDelay: true, onread }).unref();
    const reporting =
      <T>(handle: (value: T) => void) =>
      (value: T) => {
        handle(value);
        this.onReady();
      };
    const connected = () => this.#connected(address.path);
    const failed = ({ message, code }: NodeJS.ErrnoException) => this.#end(message || String(code), code);
    const noted = (report: StandbyEvent) => this.#note(report);
    const abandoned = () => this.#end(threadEnded());
    this.#socket.on("connect", reporting(connected)).on("error", reporting(failed));
    this.#channel = port1.on("message", reporting(noted)).on("close", reporting(abandoned));
    listenForExit();
    atExit.add(this.#exited);
  }

  get isStarting(): boolean {
    return isThreadStarting();
  }

  #connected(path: string | undefined): void {
    const socket = this.#socket as Socket & { _handle: { fd: number; onread: () => void } };
    const address = ownAddress(socket, path);
    this.#descriptor = socket._handle.fd;
    // Without its own callback, Node never closes the socket either, which would free the locks.
    socket._handle.onread = () => this.#readable();
    if (isSelfConnected(socket)) {
      this.#write("\n"); // Closing with unread bytes leaves no TIME_WAIT on the daemon's port.
      this.#end(`connect ECONNREFUSED ${address}`, "ECONNREFUSED");
    }
    this.#opened = { kind: "opened", isPrivate: path !== undefined || isLoopback(socket.remoteAddress ?? ""), address };
    this.#openIfReady();
  }

  #openIfReady(): void {
    if (!this.#opened || this.#state !== "dialing" || !this.#hasStandby) return;
    this.#state = "open";
    this.#events.push(this.#opened);
    this.#locked((shared) => shared.descriptor.fill(this.#descriptor));
    this.#socket.resume();
  }

  #end(why: string, code?: string): void {
    if (this.#state === "ended" || this.#state === "closed") return;
    this.#state = "ended";
    this.#events.push(closedEvent(why, code));
  }

  #locked(act: (shared: Shared) => void): void {
    const { mutex } = this.#shared;
    for (let waits = 0; Atomics.compareExchange(mutex, 0, 0, 1) !== 0; ) {
      if (Atomics.wait(mutex, 0, 1, 1000) !== "timed-out" || ++waits < MUTEX_WAITS_MAX) continue;
      this.#end(threadEnded());
      break;
    }
    try {
      act(this.#shared);
    } finally {
      Atomics.store(mutex, 0, 0);
    }
  }

  #readable(): void {
    if (this.#state === "open") {
      this.#locked((shared) => this.#read(shared));
      this.#readAt = this.clock.now();
      this.onReady();
    } else if (this.#state !== "closed") this.#socket.pause();
    else if (!orNothing(() => readSync(this.#descriptor, buffer, 0, buffer.length, null))) this.#socket.destroy();
  }

  /** Catches up with the thread, and then with the socket. */
  #read(shared: Shared): void {
    while (this.#reports < shared.reports[0]) {
      const report = receiveMessageOnPort(this.#channel);
      if (!report) break;
      this.#note(report.message);
    }
    const since = shared.emptyAt[0];
    const now = monotonic();
    shared.emptyAt[0] = now;
    try {
      const count = readSync(this.#descriptor, buffer, 0, buffer.length, null);
      this.#received(buffer, count, since, monotonic());
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === "EAGAIN") this.#readAt = this.clock.now();
      else this.#end(`read ${code}`, code);
    }
    this.#sleptBefore = this.clock.slept;
    this.#activeBefore = activeMs(now);
  }

  #note(report: StandbyEvent): void {
    if (report.kind === "ready") {
      this.#hasStandby = true;
      this.#openIfReady();
      return;
    }
    this.#reports++;
    if (report.kind === "failed") this.#end(`${report.syscall} ${report.code}`, report.code);
    else if (report.kind === "pinged") this.#events.push({ ...report, at: report.at + this.#sleptBefore });
    else this.#received(Buffer.from(report.bytes), report.bytes.length, report.since, report.at);
  }

  /** Splits bytes into lines. They have arrived between two times of `monotonic`. */
  #received(bytes: Buffer, count: number, since: number, until: number): void {
    if (count === 0) this.#end("the daemon closed the connection", "EOF");
    // After an overlong line, the rest is discarded. Closing would free the locks too early.
    if (this.#state !== "open" || !this.#input) return;
    if (this.#input.length > 0 || bytes[count - 1] !== NEWLINE) {
      bytes = Buffer.concat([this.#input, bytes.subarray(0, count)]);
      count = bytes.lastIndexOf(NEWLINE) + 1;
      this.#input = bytes.subarray(count);
    }
    const text = bytes.toString("utf8", 0, count);
    // No doubt may make a lock last longer. If the host has slept, a heartbeat counts as sent
    // before that, and a line as received after it. Bytes lie unread only while the event loop is
    // active.
    const unreadMs = TIMED_EVENT.test(text) ? Math.min(until - since, activeMs() - this.#activeBefore) : 0;
    this.clock.now();
    const at = until - unreadMs + this.clock.slept;
    let start = 0;
    while (start < text.length) {
      const line = text.slice(start, text.indexOf("\n", start));
      if (count > LINE_BYTES_MAX && Buffer.byteLength(line) > LINE_BYTES_MAX) break;
      this.#events.push({ kind: "line", line, at });
      start += line.length + 1;
    }
    if (start === text.length && this.#input.length <= LINE_BYTES_MAX) return;
    this.#input = undefined;
    this.#events.push({ kind: "unreadable" });
  }

  take(): LinkEvent | undefined {
    if (this.#events.length === 0 && this.#state === "open" && this.clock.now() - this.#readAt > FRESH_MS) {
      this.#locked((shared) => this.#read(shared));
    }
    return this.#events.shift();
  }

  /** Returns how many bytes were written. */
  #write(text: string): number {
    return orNothing(() => writeSync(this.#descriptor, text)) ?? 0;
  }

  send(lines: string[]): void {
    if (this.#state !== "open") return;
    const text = `${lines.join("\n")}\n`;
    this.#locked((shared) => {
      shared.sentAt[0] = monotonic();
      const count = shared.unwritten[0] === 0 ? this.#write(text) : 0;
      if (count === Buffer.byteLength(text)) return;
      // The thread waits for room, or reports the error.
      const rest = new Uint8Array(Buffer.from(text).subarray(count));
      shared.unwritten[0] += rest.length;
      this.#channel.postMessage(rest);
    });
  }

  setFallbackHeartbeat(everyMs: number): void {
    if (everyMs === this.#heartbeatMs) return;
    this.#heartbeatMs = everyMs;
    this.#locked((shared) => {
      shared.heartbeatMs[0] = everyMs;
      if (everyMs === 0 || shared.isAwake[0]) return;
      shared.isAwake[0] = 1;
      this.#channel.postMessage(null);
    });
  }

  pulse(): void {
    this.#locked((shared) => {
      // The event loop has polled the socket since the previous pulse.
      shared.emptyAt[0] = Math.max(shared.emptyAt[0], shared.aliveAt[0]);
      shared.aliveAt[0] = monotonic();
    });
  }

  keepAlive(keeps: boolean): void {
    if (keeps) this.#channel.ref();
    else this.#channel.unref();
  }

  close(lastLine?: string): void {
    if (!atExit.delete(this.#exited)) return;
    let drains = false;
    this.#locked((shared) => {
      shared.descriptor[0] = -1;
      if (lastLine && this.#state === "open" && shared.unwritten[0] === 0) drains = this.#write(`${lastLine}\n`) > 0;
    });
    this.#state = "closed";
    this.#channel.close();
    // Closing with unread bytes would reset the connection, which may overtake the last line.
    if (drains) after(DRAIN_MS, () => this.#socket.destroy()).unref();
    else this.#socket.destroy();
  }
}
