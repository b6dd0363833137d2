// Reads client.toml, as docs/reference/client-toml.md specifies it. A mistake is an error: without
// the file, the program might ask another daemon, whose locks mean nothing to the others.
//
// A bundled copy of smol-toml (BSD-3-Clause) parses the file.

import { lstatSync, statSync } from "node:fs";
import { userInfo } from "node:os";
import { dirname, join, posix, resolve, win32 } from "node:path";
import { parseServers, type Server } from "../address.js";
import { warn } from "../usage.js";
import { printable } from "../wire.js";
import { lineAt, orNothing, readText, within } from "./files.js";
import { parse, TomlError } from "./toml.js";

const PATHS = ["ca", "cert", "key", "token_file"] as const;

/** The longest `silence_max`. TCP gives up by itself not much later. */
const OUTLASTS_MS_MAX = 600_000;

export type Config = { servers?: Server[]; outlastsMs?: number } & { [name in (typeof PATHS)[number]]?: string };

export type Variables = Record<string, string | undefined>;

/** Where the user's file and the host's may be. Of each list, the first that exists counts. */
export function placesOf(env: Variables, platform: string = process.platform): { user: string[]; host: string[] } {
  const path = platform === "win32" ? win32 : posix;
  const under = (folder: string | undefined, between = "") =>
    folder && path.isAbsolute(folder) ? [path.join(folder, between, "distrilock/client.toml")] : [];
  const chosen = under(env.XDG_CONFIG_HOME);
  const [user, host] = [under(env.HOME, ".config"), under("/etc")];
  if (platform === "win32") {
    user.unshift(...under(env.APPDATA));
    user.push(...under(env.USERPROFILE, ".config"));
    host.unshift(...under(env.ProgramData));
  }
  return { user: chosen.length > 0 ? chosen : user, host };
}

/** Reads the first of these files that exists. */
function readFirst(paths: string[], env: Variables): Config | undefined {
  const path = paths.find((each) => within(each, () => exists(each)));
  if (!path) return undefined;
  return within(path, () => settingsOf(readText(path), dirname(path), env));
}

/** The user's file counts where both say something. */
export function readConfig(env: Variables, ofHost?: string): Config {
  const places = placesOf(env);
  const user = readFirst(places.user, env);
  const host = readFirst(ofHost ? [ofHost] : places.host, env);
  return user ? { ...host, ...user, key: user.cert ? user.key : host?.key } : (host ?? {});
}

/**
 * Warns if this user may not look for the host's file. Call it before you fall back to this host's
 * daemon: the file may name another, whose holders that one does not exclude.
 */
export function warnIfClosed(env: Variables): void {
  for (const path of placesOf(env).host) {
    try {
      if (statSync(path, { throwIfNoEntry: false })) return;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EACCES") continue;
      warn(
        `no permission to look for ${path}, so this program asks this host's own daemon, ` +
          `which may be the wrong one; as root, run: chmod a+x ${dirname(path)}`,
      );
    }
  }
}

/** Warns of files that seem to have lost their server. Call it with `warnIfClosed`. */
export function warnIfDamaged(env: Variables): void {
  for (const damage of damages(env)) {
    warn(
      `${damage}, so this program asks this host's own daemon, which may be the wrong one; ` +
        "restore the file, or write the right server into it",
    );
  }
}

/** Describes the files that probably named a server once, given that nothing names one. */
export function damages(env: Variables, ofHost?: string): string[] {
  const { user, host } = placesOf(env);
  return [...user, ...(ofHost ? [ofHost] : host)].flatMap((path) => {
    const sign = signOfDamage(path, env);
    return sign ? [`${path} ${sign}`] : [];
  });
}

function signOfDamage(path: string, env: Variables): string | undefined {
  if (!orNothing(() => lstatSync(path, { throwIfNoEntry: false }))) return undefined;
  try {
    if (statSync(path).size === 0) return "is empty";
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EACCES" ? undefined : "is a link to nothing";
  }
  // This host's daemon is asked without TLS, so certificates are meant for another one. A token may
  // well be meant for this one.
  const { servers, ca, cert } = readFirst([path], env) ?? {};
  return !servers && (ca || cert) ? "names a certificate but no server" : undefined;
}

function exists(path: string): boolean {
  try {
    const found = statSync(path, { throwIfNoEntry: false });
    if (!found || found.isFile()) return found !== undefined;
  } catch (error) {
    // sudo and cron may keep the HOME of another user, which this one may not search.
    if (["ENOENT", "ENOTDIR", "EACCES"].includes((error as NodeJS.ErrnoException).code ?? "")) return false;
    throw error;
  }
  // Opening a FIFO would wait for a writer.
  throw new Error("it is not a file");
}

/** A string; or else a comment, or white space other than a line's end. */
const PIECE = /("""(?:\\.|[^\\])*?"{3,5}|'''.*?'{3,5}|"(?:\\[^\n]|[^"\\\n])*"|'[^'\n]*')|#[^\n]*|[^\S\n]|\u0085/gs;

function tableOf(text: string): Record<string, unknown> {
  try {
    return parse(text);
  } catch (error) {
    if (!(error instanceof TomlError)) throw error;
    // The rest of the message quotes the file, in which somebody may have put a token.
    const cause = error.message.split("\n")[0]?.replace("Invalid TOML document: ", "");
    const form = 'write NAME = "TEXT" or NAME = ["TEXT", "TEXT"], each name once, with straight quotes';
    throw new Error(`line ${error.line}: ${cause}; ${form}, and Windows paths in single quotes`);
  }
}

function settingsOf(pasted: string, folder: string, env: Variables): Config {
  const text = pasted.replace(PIECE, (_, string?: string) => string ?? " ");
  const config: Config = {};
  for (const [name, value] of Object.entries(tableOf(text))) {
    within(placeOf(name, text), () => {
      const setting = PATHS.find((each) => each === name);
      if (name === "server") {
        const texts = Array.isArray(value) ? value : [value];
        if (!texts.every((each) => typeof each === "string")) throw new Error("server must be addresses in quotes");
        config.servers = parseServers(texts);
      } else if (name === "silence_max") {
        if (value !== "") config.outlastsMs = silenceOf(value);
      } else if (!setting)
        throw new Error(`${printable(name)} is not known; the file may have server, ${PATHS.join(", ")}, silence_max`);
      else if (typeof value !== "string") throw new Error(`${name} must be the path of one file`);
      else if (/\p{Cc}/u.test(value)) throw new Error(`${name} has a control character; write it in single quotes`);
      else if (value) config[setting] = pathOf(value, folder, env);
    });
  }
  return config;
}

function silenceOf(value: unknown): number {
  const found = typeof value === "string" ? /^ *0*([0-9]{1,3}) *(|s|sec|m|min) *$/.exec(value) : null;
  const ms = found ? Number(found[1]) * (found[2]?.startsWith("m") ? 60_000 : 1000) : 0;
  if (ms > 0 && ms <= OUTLASTS_MS_MAX) return ms;
  throw new Error('silence_max needs whole seconds or minutes from 1s to 10m, in quotes, such as "90s" or "2m"');
}

/** The parser does not say where a key stands. */
function placeOf(name: string, text: string): string {
  const key = [...text.matchAll(/^[ []*["']?([\w-]+)["']? *[=.\]]/gm)].find(([, found]) => found === name);
  return key ? `line ${lineAt(text, key.index)}` : `the key ${printable(name)}`;
}

function pathOf(text: string, folder: string, env: Variables): string {
  const isWindows = process.platform === "win32";
  if (!text.startsWith("~/") && !(isWindows && text.startsWith("~\\"))) return resolve(folder, text);
  const home = (isWindows && env.USERPROFILE) || env.HOME || orNothing(() => userInfo().homedir);
  return home ? join(home, text.slice(2)) : resolve(folder, text);
}
