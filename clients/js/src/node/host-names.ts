// The names by which a list of hosts knows this host (docs/reference/protocol.md, `host_names`). No
// name server is asked, so they are the same while the network fails.

import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { orNothing } from "./files.js";

const NAMES_MAX = 16;
const NAME_BYTES_MAX = 255;

const normalized = (name: string) => name.toLowerCase().replace(/\.+$/, "");

/** This host's name, followed by its names with other domains in /etc/hosts. */
export function hostNames(): string[] {
  return namesIn(hostname(), orNothing(() => readFileSync("/etc/hosts", "utf8")) ?? "");
}

/** The names of a host in the text of a hosts file (hosts(5)), in lower case. */
export function namesIn(host: string, hosts: string): string[] {
  const own = normalized(host);
  const prefix = `${own.split(".")[0]}.`;
  const others = hosts
    .toLowerCase()
    .split("\n")
    .filter((line) => line.includes(prefix))
    .map((line) => line.replace(/#.*/s, "").trim().split(/\s+/).slice(1).map(normalized))
    .filter((listed) => listed.includes(own))
    .flat()
    .filter((name) => name.startsWith(prefix) && Buffer.byteLength(name) <= NAME_BYTES_MAX);
  return [...new Set([own, ...others])].slice(0, NAMES_MAX);
}
