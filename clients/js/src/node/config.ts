// Reads client.toml as the command does. A mistake is an error: without the file, the program might
// ask another daemon, whose locks mean nothing to the others.

import { statSync } from "node:fs";
import { dirname, isAbsolute, join, resolve } from "node:path";
import { parseServers, type Server } from "../address.js";
import { lineAt, readText, within } from "./files.js";

const PATHS = ["ca", "cert", "key", "token_file"] as const;

export type Config = { servers?: Server[] } & { [name in (typeof PATHS)[number]]?: string };

/** The user's file counts where both say something. */
export function readConfig(env: Record<string, string | undefined>, ofHost = "/etc/distrilock/client.toml"): Config {
  const folder = [env.XDG_CONFIG_HOME ?? "", join(env.HOME ?? "", ".config")].find(isAbsolute);
  const read = (path: string): Config =>
    within(path, () => (exists(path) ? parse(readText(path), dirname(path), env.HOME) : {}));
  const user = folder ? read(join(folder, "distrilock/client.toml")) : {};
  const host = read(ofHost);
  return { ...host, ...user, key: user.cert ? user.key : host.key };
}

function exists(path: string): boolean {
  try {
    if (statSync(path).isFile()) return true;
  } catch (error) {
    // sudo and cron may keep the HOME of another user, which this one may not search.
    if (["ENOENT", "ENOTDIR", "EACCES"].includes((error as NodeJS.ErrnoException).code ?? "")) return false;
    throw error;
  }
  // Opening a FIFO would wait for a writer.
  throw new Error("it is not a file");
}

const STRING = String.raw`"[^"\\\n]*"|'[^'\n]*'`;
const LIST = String.raw`\[\s*(?:(?:${STRING})\s*(?:,\s*|(?=\])))*\]`;
/** A statement, or the first character of something else. */
const STATEMENT = new RegExp(String.raw`([\w-]+)[ \t]*=[ \t]*(${STRING}|${LIST})[ \t]*$|\S`, "gm");

/** Reads the part of TOML that such a file needs. */
function parse(commented: string, folder: string, home: string | undefined): Config {
  const text = commented.replace(new RegExp(`(${STRING})|#[^\n]*`, "g"), "$1");
  const config: Config = {};
  for (const { 1: name, 2: value, index } of text.matchAll(STATEMENT)) {
    within(`line ${lineAt(text, index)}`, () => {
      if (!name || !value)
        throw new Error('write NAME = "TEXT" or NAME = ["TEXT", "TEXT"], with plain quotes and spaces, and no escapes');
      const texts = [...value.matchAll(new RegExp(STRING, "g"))].map(([quoted]) => quoted.slice(1, -1));
      const setting = name === "server" ? "servers" : PATHS.find((each) => each === name);
      const [path] = texts;
      if (!setting) throw new Error(`${name} is not known; the file may have server, ${PATHS.join(", ")}`);
      if (setting in config) throw new Error(`${name} is set twice; remove one`);
      if (setting === "servers") config.servers = parseServers(texts);
      else if (!path || value.startsWith("[")) throw new Error(`${name} must be the path of one file`);
      else config[setting] = home && path.startsWith("~/") ? join(home, path.slice(2)) : resolve(folder, path);
    });
  }
  return config;
}
