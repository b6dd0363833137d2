// Signals that catch up whenever they are read. After a blocking call, the event loop has not yet
// delivered what a link knows.
//
// A signal from `AbortSignal.any` does not catch up: it learns of a loss only when the loop runs.

/** The members through which code asks whether a signal has aborted. */
const MEMBERS = ["aborted", "reason", "throwIfAborted"];

/** Makes a controller whose signal calls `catchUp` before each such question, until it aborts. */
export function liveController(catchUp: (signal: AbortSignal) => void): AbortController {
  const controller = new AbortController();
  const { signal } = controller;
  const inherited = (name: string) => Reflect.get(Object.getPrototypeOf(signal), name, signal);
  for (const name of MEMBERS) {
    const get = () => {
      if (!inherited("aborted")) catchUp(signal);
      return inherited(name);
    };
    Object.defineProperty(signal, name, { get, configurable: true });
  }
  return controller;
}
