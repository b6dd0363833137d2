// Small files, as people save them.

import { isUtf8 } from "node:buffer";
import { closeSync, openSync, readSync } from "node:fs";
import { ConnectError } from "../errors.js";
import { messageOf } from "../wire.js";

const TEXT_BYTES_MAX = 65_536;

/** For facts that a system may not have. */
export function orNothing<T>(find: () => T): T | undefined {
  try {
    return find();
  } catch {
    return undefined;
  }
}

/** Names the place of a mistake. */
export function within<T>(place: string, read: () => T): T {
  try {
    return read();
  } catch (error) {
    throw new ConnectError(`${place}: ${messageOf(error)}`);
  }
}

export function readBytes(path: string, bytesMax: number): Buffer {
  const file = openSync(path, "r");
  try {
    const bytes = Buffer.allocUnsafe(bytesMax + 1);
    for (let length = 0; length <= bytesMax;) {
      const count = readSync(file, bytes, length, bytes.length - length, null);
      if (count === 0) return bytes.subarray(0, length);
      length += count;
    }
    throw new Error(`it has more than ${bytesMax} bytes; check the path`);
  } finally {
    closeSync(file);
  }
}

/** Another encoding than UTF-8 is an error, since guessing might change a name. */
export function readText(path: string): string {
  const bytes = readBytes(path, TEXT_BYTES_MAX);
  if (bytes.includes(0)) throw new Error("it is saved as UTF-16; save it as UTF-8");
  const text = bytes
    .toString()
    .replace(/^\ufeff/, "")
    .replace(/\r\n?/g, "\n");
  if (isUtf8(bytes)) return text;
  throw new Error(
    `line ${lineAt(text, text.indexOf("\ufffd"))} is not UTF-8, but perhaps Latin-1; save the file as UTF-8`,
  );
}

export function lineAt(text: string, index: number): number {
  return text.slice(0, index).split("\n").length;
}
