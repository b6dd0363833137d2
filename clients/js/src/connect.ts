// Connecting: one server after another, until one answers the hello.

import type { Server } from "./address.js";
import { every, monotonic } from "./clock.js";
import { BYE } from "./connection.js";
import { ConnectError, DeniedError, DistrilockError } from "./errors.js";
import { Handshake } from "./handshake.js";
import type { LinkEvent } from "./link.js";
import { FLAG, milliseconds, onAbort, type Rules, SIGNAL, TEXT } from "./options.js";
import type { AcquireParams } from "./params.js";
import type { ConnectOptions, Opened, Route } from "./route.js";
import { SILENCE_MS_MIN } from "./timing.js";
import { checkStopTime } from "./usage.js";
import { messageOf } from "./wire.js";

const DAY_MS = 86_400_000;
export const CONNECT_RULES: Rules<ConnectOptions> = {
  server: ["a string or an array of strings", (value) => TEXT[1](value) || [value].flat().every(TEXT[1])],
  name: TEXT,
  note: TEXT,
  token: TEXT,
  tokenInClear: FLAG,
  connectTimeoutMs: milliseconds(1, DAY_MS),
  silenceMaxMs: milliseconds(SILENCE_MS_MIN, DAY_MS),
  stopWithinMs: milliseconds(0, DAY_MS),
  signal: SIGNAL,
};

const TIMEOUT_MS_DEFAULT = 10_000;
/** A busy host may take this long to set a link up, which is not the silence of a daemon. */
const START_MS_MAX = 8000;
/** The timeout is counted in this many parts, and a blocked event loop uses up only one. */
const TIMEOUT_PARTS = 10;

export function checkToken(token: string, source: string): string {
  if (/^[!-~]{1,256}$/.test(token)) return token;
  throw new ConnectError(`${source} does not contain a token: one line of 1 to 256 visible ASCII characters`);
}

/** How long a server of this route has to answer a new connection, if it is asked first. */
export function answerMs(route: Route, withinMs: number): number {
  const servers = route.triesNext?.(undefined) === false ? 1 : route.servers.length;
  return route.options.connectTimeoutMs ?? Math.min(Math.round(withinMs / servers), TIMEOUT_MS_DEFAULT);
}

/**
 * Connects. The servers share `withinMs`, unless the program says how long each of them has.
 * `first` makes an acquire to send along with the hello.
 */
export async function open(
  route: Route,
  signal: AbortSignal | undefined,
  withinMs = Infinity,
  first?: () => AcquireParams,
): Promise<Opened> {
  const { token, connectTimeoutMs } = route.options;
  if (token !== undefined) checkToken(token, "the option token");
  checkStopTime(route.options.stopWithinMs);
  const failures: string[] = [];
  let Kind: typeof DistrilockError = ConnectError;
  const end = monotonic() + withinMs;
  // A route that stays with a silent server need not save time for the others.
  const serversLeft = (index: number) => (route.triesNext?.(undefined) === false ? 1 : route.servers.length - index);
  for (const [index, server] of route.servers.entries()) {
    signal?.throwIfAborted();
    const share = Math.max((end - monotonic()) / serversLeft(index), withinMs / route.servers.length);
    const timeoutMs = connectTimeoutMs ?? Math.min(Math.round(share), TIMEOUT_MS_DEFAULT);
    try {
      return await attempt(route, server, signal, timeoutMs, first);
    } catch (error) {
      signal?.throwIfAborted();
      if (error instanceof DeniedError) Kind = DeniedError;
      const why = messageOf(error).replace(`${server.text}: `, "");
      // A server may send back whatever it gets.
      failures.push(`${server.text}: ${token ? why.replaceAll(token, "[token]") : why}`);
      if (route.triesNext?.(error instanceof DistrilockError ? error.code : undefined) === false) break;
    }
  }
  throw new Kind(failures.join("\n"));
}

async function attempt(
  route: Route,
  server: Server,
  signal: AbortSignal | undefined,
  timeoutMs: number,
  first: (() => AcquireParams) | undefined,
): Promise<Opened> {
  const link = route.dial(server);
  let parts = 0;
  const startedBy = monotonic() + START_MS_MAX;
  const timer = every(timeoutMs / TIMEOUT_PARTS, () => {
    if (!link.isStarting || monotonic() > startedBy) parts++;
    link.onReady();
  });
  const stopListening = onAbort(signal, () => link.onReady());
  const next = async (): Promise<LinkEvent> => {
    for (;;) {
      signal?.throwIfAborted();
      if (parts >= TIMEOUT_PARTS) throw new Error(`no answer within ${timeoutMs} ms; check the address`);
      const report = link.take();
      if (report?.kind === "closed") {
        const remedy =
          report.code === "EOF" || report.code === "ECONNRESET"
            ? "; check whether the port is for tcp:// or tls://"
            : "";
        throw Object.assign(new ConnectError(report.why + remedy), { code: report.code });
      }
      if (report) return report;
      await new Promise<void>((resolve) => {
        link.onReady = resolve;
      });
    }
  };
  const handshake = new Handshake({ ...route, servers: [server] }, server.text, link, next);
  try {
    return await handshake.run(first);
  } catch (error) {
    // Behind a proxy, a late grant would otherwise get a lock delay.
    link.close(handshake.hasAsked ? BYE : undefined);
    throw error;
  } finally {
    timer.cancel();
    stopListening();
  }
}
