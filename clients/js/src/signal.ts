// Signals that catch up whenever they are read. After a blocking call, the event loop has not yet
// delivered what a link knows.

const CATCH_UP = Symbol("catch up");

type LiveSignal = AbortSignal & { [CATCH_UP]?: (signal: AbortSignal) => void };

const inherited = (signal: AbortSignal, name: string) => Reflect.get(Object.getPrototypeOf(signal), name, signal);

const GETTERS = ["aborted", "reason", "throwIfAborted"].map((name) => {
  function get(this: LiveSignal) {
    if (!inherited(this, "aborted")) this[CATCH_UP]?.(this);
    return inherited(this, name);
  }
  return { name, getter: { get, configurable: true } };
});

let spare: AbortController | undefined;

/** Makes the next controller. That is slow, so it is best done while a request is on its way. */
export function prepareController(): AbortController {
  if (spare) return spare;
  spare = new AbortController();
  for (const { name, getter } of GETTERS) Object.defineProperty(spare.signal, name, getter);
  return spare;
}

export function liveController(catchUp: (signal: AbortSignal) => void): AbortController {
  const controller = prepareController();
  spare = undefined;
  (controller.signal as LiveSignal)[CATCH_UP] = catchUp;
  return controller;
}
