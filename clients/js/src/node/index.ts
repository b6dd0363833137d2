// The package in Node.

import { entry } from "../entry.js";
import { type ConnectOptions, RULES, routeOf } from "./route.js";

export * from "../exports.js";
export type { ConnectOptions };

const functions = entry<ConnectOptions>(RULES, routeOf);

/** Connects to the first server that answers: `connect(options)` or `connect(server, options)`. */
export const connect = functions.connect;
/** Like `Client.lock`, on a connection of its own, so tasks of one program exclude each other. */
export const lock = functions.lock;
/** Like `Client.run`, on a connection of its own, so tasks of one program exclude each other. */
export const run = functions.run;
