// Which daemon to ask, and with which credentials: options first, then variables, then files.

import { AsyncLocalStorage } from "node:async_hooks";
import { lstatSync, statSync } from "node:fs";
import { hostname, userInfo } from "node:os";
import { basename, isAbsolute, join } from "node:path";
import { parseServer, parseServers, type Server, unquoted } from "../address.js";
import { CONNECT_RULES, checkToken } from "../connect.js";
import type { Lock } from "../lock.js";
import { type Rules, TEXT } from "../options.js";
import type { ConnectOptions as Portable, Route } from "../route.js";
import { truncated } from "../wire.js";
import { tlsOptions } from "./certificates.js";
import { type Config, readConfig, type Variables, warnIfClosed, warnIfDamaged } from "./config.js";
import { orNothing, readText, within } from "./files.js";
import { hostNames } from "./host-names.js";
import { outerRuns } from "./outer-runs.js";
import { SocketLink } from "./socket.js";
import { hostZone } from "./zone.js";

export interface ConnectOptions extends Portable {
  /** The path of a file that contains the token. */
  tokenFile?: string | undefined;
  /** The authorities of the server's certificate: a path, or PEM text. Default: the system's. */
  ca?: string | undefined;
  /** This client's certificate: a path, or PEM text. */
  cert?: string | undefined;
  /** Its key, unless `cert` contains it: a path, or PEM text. */
  key?: string | undefined;
}

export const RULES: Rules<ConnectOptions> = { ...CONNECT_RULES, tokenFile: TEXT, ca: TEXT, cert: TEXT, key: TEXT };

/**
 * Only after these errors is this host's next address tried. A daemon that listens and does not
 * answer is still the one to ask: another might use another lock directory.
 */
const UNUSABLE = ["EACCES", "ECONNREFUSED", "ELOOP", "ENAMETOOLONG", "ENOENT", "ENOTDIR", "EPERM", "EPROTOTYPE"];

const enclosingLocks = new AsyncLocalStorage<readonly Lock[]>();

function serversOf({ server }: ConnectOptions, env: Variables, config: Config): Server[] | undefined {
  if (server !== undefined) return parseServers(server);
  const variable = unquoted(env.DISTRILOCK_SERVER ?? "");
  if (variable) return within("$DISTRILOCK_SERVER", () => parseServers(variable));
  return config.servers;
}

/** Merges the options, the variables and the files. */
export function settingsOf(options: ConnectOptions, env: Variables, config: Config) {
  const servers = serversOf(options, env, config);
  if (options.key && !options.cert) throw new TypeError("key needs cert");
  const ca = options.ca || env.DISTRILOCK_CA || config.ca;
  // A key belongs to its certificate.
  const cert = env.DISTRILOCK_CERT;
  const own = [options, { cert, key: cert && env.DISTRILOCK_KEY }, config].find(({ cert }) => cert);
  const outlastsMs = options.silenceMaxMs === undefined ? config.outlastsMs : undefined;
  return { servers, ca, cert: own?.cert, key: own?.key || own?.cert, token: tokenOf(options, env, config), outlastsMs };
}

export function routeOf(options: ConnectOptions, env: Variables = process.env): Route {
  const { servers, ca, cert, key, token, outlastsMs } = settingsOf(options, env, readConfig(env));
  if (!servers) {
    warnIfClosed(env);
    warnIfDamaged(env);
  }
  const runs = outerRuns(env);
  const hasTls = servers?.some(({ transport }) => transport === "tls");
  const hasFastPaths = ["", "0"].includes(env.DISTRILOCK_NO_FAST_PATHS ?? "");
  return {
    servers: servers ?? ofThisHost(env),
    triesNext: (code) => servers !== undefined || UNUSABLE.includes(code ?? ""),
    options: Object.assign({}, options, { token }),
    outlastsMs,
    process: describeProcess,
    hostNames,
    hostZone,
    certificates: ca || cert ? JSON.stringify([ca, cert, key]) : "",
    identity: `${process.geteuid?.()} ${runs?.keys()} ${hasTls && [ca, cert, key].map(versionOf)}`,
    outerRuns: runs,
    enclosingLocks,
    reuses: hasFastPaths,
    dial: (server) => new SocketLink(server, server.transport === "tls" ? tlsOptions(ca, cert, key) : undefined),
  };
}

const statOf = (path: string) => orNothing(() => statSync(path, { throwIfNoEntry: false }));

/** Changes when a file is written or replaced. */
function versionOf(path: string | undefined): string {
  const found = path && statOf(path);
  return found ? `${found.ino}:${found.ctimeMs}` : "";
}

function describeProcess() {
  const [user, host] = [orNothing(() => userInfo().username), hostname()];
  const fields = {
    host: truncated(host, 64),
    user: truncated(user, 64),
    command: truncated(command(), 256),
    pid: process.pid,
  };
  return { name: `${user ?? "somebody"}@${host}`, fields };
}

/** The script's name. Arguments may be secrets, and with `node -e` the first takes its place. */
function command(): string {
  const script = process.argv[1] ?? "";
  return isAbsolute(script) ? basename(script) : "node";
}

function tokenOf({ token, tokenFile }: ConnectOptions, env: Variables, config: Config): string | undefined {
  if (token !== undefined && tokenFile !== undefined) throw new TypeError("give either token or tokenFile");
  if (token !== undefined) return token.trim();
  // `distrilock run --fence` sets the variable to the fence, as release 0.2 did.
  const text = env.DISTRILOCK_TOKEN;
  const variable = text && text !== env.DISTRILOCK_FENCE && unquoted(text);
  if (variable && !tokenFile) return checkToken(variable, "$DISTRILOCK_TOKEN");
  const path = tokenFile || env.DISTRILOCK_TOKEN_FILE || config.token_file;
  return path ? checkToken(unquoted(within(path, () => readText(path))), path) : undefined;
}

/** The addresses to try if nothing names a server. */
export function ofThisHost(env: Variables): Server[] {
  const sockets = ["/run/distrilock/distrilock.sock", ownSocket(env.XDG_RUNTIME_DIR ?? "")];
  const existing = sockets.filter((path) => path && statOf(path));
  return [...existing.map((path) => `unix:${path}`), "tcp://127.0.0.1:40800"].map(parseServer);
}

/** The socket of a daemon that this user started by hand, if only they can write its directory. */
function ownSocket(runtime: string): string | undefined {
  const user = process.geteuid?.();
  // After su, the variable may still be that of the previous user.
  const hasRuntime = isAbsolute(runtime) && orNothing(() => statSync(runtime).uid) === user;
  const folder = hasRuntime ? join(runtime, "distrilock") : `/tmp/distrilock-${user}`;
  const found = orNothing(() => lstatSync(folder, { throwIfNoEntry: false }));
  if (!found?.isDirectory() || found.uid !== user || found.mode & 0o077) return undefined;
  return join(folder, `distrilock-${orNothing(() => statSync("/proc/self/ns/net").ino) ?? 0}.sock`);
}
