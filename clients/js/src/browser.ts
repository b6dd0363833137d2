// The package in browsers.

import { parseServers } from "./address.js";
import { CONNECT_RULES } from "./connect.js";
import { entry } from "./entry.js";
import type { ConnectOptions } from "./route.js";
import { WebSocketLink } from "./websocket.js";

export * from "./exports.js";
export type { ConnectOptions };

const functions = entry<ConnectOptions>(CONNECT_RULES, (options) => ({
  servers: parseServers(options.server ?? []),
  options,
  dial: (server) => new WebSocketLink(server),
}));

/** Connects to the first server that answers: `connect(options)` or `connect(server, options)`. */
export const connect = functions.connect;
/** Like `Client.lock`, but tasks of one program wait for each other, in the order of their calls. */
export const lock = functions.lock;
/** Like `Client.run`, but tasks of one program wait for each other, in the order of their calls. */
export const run = functions.run;
