// The thread that owns the sockets of socket.ts, so that heartbeats go on while the program's event
// loop is blocked. It decides nothing: it reports what it sent and received, and when. It runs from
// a string, so it can import only Node's modules.

import { statSync } from "node:fs";
import { connect, isIP, type Socket } from "node:net";
import { type MessagePort, parentPort } from "node:worker_threads";

export interface Dial {
  /** Takes commands, and wakes the program. */
  channel: MessagePort;
  /** Carries the reports where `channel` cannot (see socket.ts). Nobody listens to it. */
  reports: MessagePort | undefined;
  /** Shared memory that is 1 while heartbeats are needed, which changes with each lock. */
  isBusy: Int32Array;
  address: { path: string } | { host: string; port: number };
  tls: { ca?: string[]; cert?: string; key?: string } | undefined;
  lineBytesMax: number;
}

/** Here and in `ThreadEvent`, the frequent message is an array, which a port copies faster. */
export type ThreadCommand =
  /** Text to send, and the time on the program's clock. */
  | [text: string, at: number]
  /** The time between heartbeats. */
  | number
  /** A last text, and a flag to set when it is written. */
  | { last: string; written: Int32Array }
  /** Closes the socket. */
  | "close";

/**
 * The clocks of two threads may have different origins, as in Bun and Deno, and an error must never
 * make a lock last longer. So `pinged` has the earliest time that the program's clock can have
 * shown, and a line has the time of the thread's clock, which the program rounds up.
 */
export type ThreadEvent =
  | { kind: "opened"; peer: string; address: string | undefined }
  | [line: string, at: number]
  | { kind: "pinged"; id: string; at: number }
  | { kind: "unreadable" }
  | { kind: "closed"; why: string; code?: string };

/**
 * The program's own heartbeat may be this much of its interval late before the thread sends one.
 */
const GRACE = 1.25;

/** How long the daemon has to close the connection after the last text. */
const DRAIN_MS = 1000;

const NEWLINE = 0x0a;

const now = () => performance.now();

/** The program's clock is at least this far ahead, since an order arrives after it was given. */
let aheadMin = -Infinity;

function dial({ address, tls }: Dial): Socket {
  // By default Node answers the daemon's end with its own, which frees the locks under the work.
  const options = { ...address, allowHalfOpen: true };
  if (!tls || !("host" in address)) return connect(options);
  const servername = isIP(address.host) ? undefined : address.host;
  // Loading TLS takes time, which most programs need not spend.
  const secure: typeof import("node:tls") = require("node:tls");
  return secure.connect({ ...options, ...tls, servername, rejectUnauthorized: true, minVersion: "TLSv1.2" });
}

function endpoint(ip: string | undefined, port: number | undefined): string | undefined {
  const host = ip?.split("%")[0];
  return host ? `${isIP(host) === 6 ? `[${host}]` : host}:${port}` : undefined;
}

/**
 * Shows the daemon that no proxy is in between (docs/reference/protocol.md, the request `timing`).
 */
function ownAddress(socket: Socket, path: string | undefined): string | undefined {
  if (path === undefined) {
    const ends = [endpoint(socket.localAddress, socket.localPort), endpoint(socket.remoteAddress, socket.remotePort)];
    return ends.every(Boolean) ? ends.join(" ") : undefined;
  }
  try {
    const { ino, mtimeMs } = statSync(path, { bigint: true });
    return `unix:${ino}:${mtimeMs / 1000n}`;
  } catch {
    return undefined; // An abstract socket has no file.
  }
}

/** If nothing listens on a port of this host, the kernel may choose that port as the source. */
function isSelfConnected(socket: Socket): boolean {
  return !!socket.localPort && socket.localPort === socket.remotePort && socket.localAddress === socket.remoteAddress;
}

function failure(error: NodeJS.ErrnoException & { reason?: string }): ThreadEvent {
  return { kind: "closed", why: error.reason || error.message || String(error.code), code: error.code };
}

function report({ channel, reports }: Dial, notice: ThreadEvent): void {
  if (reports) {
    reports.postMessage(notice);
    channel.postMessage(null);
  } else channel.postMessage(notice);
}

function serve(socket: Socket, dialed: Dial): void {
  const { channel, isBusy, tls, lineBytesMax } = dialed;
  const path = "path" in dialed.address ? dialed.address.path : undefined;
  const tell = (notice: ThreadEvent) => report(dialed, notice);
  let input: Buffer = Buffer.alloc(0);
  let heartbeat: NodeJS.Timeout | undefined;
  let pings = 0;
  let isClosing = false;
  const isOpen = () => socket.writable && !socket.readableEnded;
  const ping = () => {
    if (!isOpen() || Atomics.load(isBusy, 0) === 0) return;
    const id = `heartbeat-${++pings}`;
    tell({ kind: "pinged", id, at: now() + aheadMin });
    socket.write(`${JSON.stringify({ id, op: "ping" })}\n`);
  };
  socket.setNoDelay(true);
  const opened = () => tell({ kind: "opened", peer: socket.remoteAddress ?? "", address: ownAddress(socket, path) });
  socket.on("secureConnect", opened);
  socket.on("connect", () => {
    if (isSelfConnected(socket)) {
      const why = `connect ECONNREFUSED ${ownAddress(socket, path)}`;
      // Closing with unread bytes is a reset. It leaves no TIME_WAIT, which would keep the daemon
      // from its port for a minute. TLS has sent its hello already, and has no resetAndDestroy().
      if (!tls) socket.write("\n");
      socket.destroy(Object.assign(new Error(why), { code: "ECONNREFUSED" }));
    } else if (!tls) opened();
  });
  socket.on("error", (error) => tell(failure(error)));
  socket.on("end", () => tell({ kind: "closed", why: "the daemon closed the connection", code: "EOF" }));
  socket.on("data", (bytes: Buffer) => {
    // After an overlong line, the rest is discarded. Closing would free the locks too early.
    if (input.length > lineBytesMax) return;
    input = input.length > 0 ? Buffer.concat([input, bytes]) : bytes;
    for (let end = input.indexOf(NEWLINE); end >= 0 && end <= lineBytesMax; end = input.indexOf(NEWLINE)) {
      tell([input.toString("utf8", 0, end), now()]);
      input = input.subarray(end + 1);
    }
    if (input.length > lineBytesMax) tell({ kind: "unreadable" });
  });
  let isClosed = false;
  const close = () => {
    if (isClosed) return;
    isClosed = true;
    dialed.reports?.close();
    clearInterval(heartbeat);
    // Closing with unread bytes would reset the connection, which may overtake the last text.
    if (isClosing) setTimeout(() => socket.destroy(), DRAIN_MS);
    else socket.destroy();
  };
  channel.on("message", (order: ThreadCommand) => {
    if (order === "close") {
      close();
    } else if (typeof order === "number") {
      clearInterval(heartbeat);
      heartbeat = setInterval(ping, order * GRACE);
    } else if (Array.isArray(order)) {
      const [text, at] = order;
      aheadMin = Math.max(aheadMin, at - now());
      socket.write(text);
      heartbeat?.refresh();
    } else {
      const done = () => {
        Atomics.store(order.written, 0, 1);
        Atomics.notify(order.written, 0);
      };
      isClosing = isOpen();
      if (isClosing) socket.end(order.last, done).once("close", done);
      else done();
    }
  });
  channel.on("close", close);
}

parentPort?.on("message", (order: Dial) => {
  try {
    serve(dial(order), order);
  } catch (error) {
    report(order, failure(error as Error));
  }
});
