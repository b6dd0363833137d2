// The end of the process. A daemon behind a proxy delays the locks of a client that just vanishes,
// so clients say bye first, provided that the program's work is certainly over.

import { after, monotonic } from "../clock.js";

/** How long the end of the process waits for the thread to write. */
const WRITE_MS_MAX = 1000;
/** How often the exit listener moves behind the others in one turn of the event loop. */
const MOVES_MAX = 1000;

/** Are called when the program has done the last of its work. */
export const atExit = new Set<() => void>();
/** One flag for each bye that is on its way. The thread sets it once that is written. */
let unwritten: Int32Array[] = [];
let isListening = false;
/** Whether the event loop has run out of work. */
let isLoopEmpty = false;
/** In Bun and Deno, `getActiveResourcesInfo` lists no file operations. */
const listsFileOperations = !process.versions.bun && !process.versions.deno;
/** Marks the exit listener of each copy of this package. Two dependencies may each bring their own. */
const IS_OURS = Symbol.for("distrilock.exit");

/** Returns a flag for which the end of the process waits. */
export function writtenFlag(): Int32Array {
  const flag = new Int32Array(new SharedArrayBuffer(4));
  unwritten = [...unwritten.filter((each) => Atomics.load(each, 0) === 0), flag];
  return flag;
}

export function listenForExit(): void {
  if (isListening) return;
  isListening = true;
  process.on("exit", Object.assign(exited, { [IS_OURS]: true }));
  if (!listsFileOperations) process.on("beforeExit", onLoopEmpty);
  // The program's own listeners may still work under a lock, so this one stays behind them. Its
  // moves are limited: another that wants to be last, such as that of an older copy, would
  // otherwise change places with it for ever.
  let moves = 0;
  let isMoving = false;
  process.on("newListener", (event, listener) => {
    if (event !== "exit" || IS_OURS in listener || isMoving || moves === MOVES_MAX) return;
    if (moves === 0) {
      after(0, () => {
        moves = 0;
      }).unref();
    }
    moves += 1;
    isMoving = true;
    // Fake timers replace queueMicrotask too.
    Promise.resolve().then(() => {
      isMoving = false;
      process.off("exit", exited).on("exit", exited);
    });
  });
}

function onLoopEmpty(): void {
  isLoopEmpty = true;
  // This runs only if another listener has found more work.
  after(0, () => {
    isLoopEmpty = false;
  }).unref();
}

/**
 * The package signal-exit wraps `emit` while it has handlers, and calls them after all listeners.
 * Its versions 3 and 4 each leave a mark, by which their copies find each other.
 */
function mayHaveLaterHandlers(): boolean {
  const isLoaded = "__signal_exit_emitter__" in process || Symbol.for("signal-exit emitter") in globalThis;
  return isLoaded && process.emit !== Object.getPrototypeOf(process).emit;
}

function exited(): void {
  const listeners = process.listeners("exit");
  const isLast = listeners.slice(listeners.indexOf(exited) + 1).every((each) => IS_OURS in each);
  // After process.exit(), file operations that have begun go on in the thread pool.
  const isIdle = listsFileOperations
    ? !process.getActiveResourcesInfo().some((kind) => kind.startsWith("FSReq"))
    : isLoopEmpty;
  if (isLast && isIdle && !mayHaveLaterHandlers()) for (const call of atExit) call();
  const until = monotonic() + WRITE_MS_MAX;
  for (const flag of unwritten) Atomics.wait(flag, 0, 0, Math.max(until - monotonic(), 0));
}
