// The ends of a socket, for the program and for its thread.

import { statSync } from "node:fs";
import { isIP, type Socket } from "node:net";

function endpoint(ip: string | undefined, port: number | undefined): string | undefined {
  const host = ip?.split("%")[0];
  return host ? `${isIP(host) === 6 ? `[${host}]` : host}:${port}` : undefined;
}

/**
 * Shows the daemon that no proxy is in between (docs/reference/protocol.md, the request `timing`).
 */
export function ownAddress(socket: Socket, path: string | undefined): string | undefined {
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
export function isSelfConnected(socket: Socket): boolean {
  return !!socket.localPort && socket.localPort === socket.remotePort && socket.localAddress === socket.remoteAddress;
}
