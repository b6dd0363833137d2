// Signals that catch up whenever they are read. After a blocking call, the event loop has not yet
// delivered what a link knows.
//
// A signal from `AbortSignal.any` does not catch up: it learns of a loss only when the loop runs.

const HOOK = Symbol("catch up");

/** Writing to a signal itself is slow: in Node 20, no two share a hidden class. */
interface Hook {
  catchUp: ((signal: AbortSignal) => void) | undefined;
}

type LiveSignal = AbortSignal & { [HOOK]?: Hook };

const inherited = (signal: AbortSignal, name: string) => Reflect.get(Object.getPrototypeOf(signal), name, signal);

const GETTERS = ["aborted", "reason", "throwIfAborted"].map((name) => {
  function get(this: LiveSignal) {
    if (!inherited(this, "aborted")) this[HOOK]?.catchUp?.(this);
    return inherited(this, name);
  }
  return { name, getter: { get, configurable: true } };
});

/** A batch of this size takes some 0.2 ms. */
const BATCH_MAX = 32;

/** Controllers that nobody has seen yet. */
const spares: { controller: AbortController; hook: Hook }[] = [];
let batch = 0;

/**
 * Makes the next controllers. That is slow, so it is best done while a request is on its way. Most
 * of the time goes to cold caches, so a program that needs many gets them in growing batches.
 */
export function prepareControllers(): void {
  if (spares.length > 0) return;
  batch = Math.min(batch + 1, BATCH_MAX);
  while (spares.length < batch) {
    const [controller, hook] = [new AbortController(), { catchUp: undefined }];
    for (const { name, getter } of GETTERS) Object.defineProperty(controller.signal, name, getter);
    (controller.signal as LiveSignal)[HOOK] = hook;
    spares.push({ controller, hook });
  }
}

export function liveController(catchUp: Hook["catchUp"]): AbortController {
  prepareControllers();
  const { controller, hook } = spares.pop() as (typeof spares)[number];
  hook.catchUp = catchUp;
  return controller;
}
