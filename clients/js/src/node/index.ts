// The package in Node.

import { entry } from "../entry.js";
import { type ConnectOptions, RULES, routeOf } from "./route.js";

export * from "../exports.js";
export type { ConnectOptions };

const functions = entry<ConnectOptions>(RULES, routeOf);

/** Connects to the first server that answers: `connect(options)` or `connect(server, options)`. */
export const connect = functions.connect;
/** Like `Client.lock`, but tasks of one program wait for each other, in the order of their calls. */
export const lock = functions.lock;
/** Like `Client.run`, but tasks of one program wait for each other, in the order of their calls. */
export const run = functions.run;
/**
 * Does the work if the job is due, which it is once for a period or key among all hosts. It has the
 * rules and the records of `distrilock run --once-per`. A run whose signal has aborted is recorded
 * as failed, and rejects. A daemon up to release 0.6 causes an UnknownOpError.
 */
export const once = functions.once;
/**
 * Like `run`, but after a loss, once the work has ended, it connects and waits again. It settles as
 * the work does if that ends while the lock is held, and rejects when `options.signal` aborts. An
 * unreachable daemon is tried for ever, with a warning. Mistakes reject, such as a denied token.
 */
export const lead = functions.lead;
