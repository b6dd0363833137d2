import { after } from "./clock.js";
import { onAbort } from "./options.js";

/** Resolves after this time, or as soon as the signal aborts. It keeps the process alive. */
export async function pause(ms: number, signal: AbortSignal | undefined): Promise<void> {
  let end = () => {};
  const ended = new Promise<void>((resolve) => {
    end = resolve;
  });
  const timer = after(ms, end);
  const stopListening = onAbort(signal, end);
  await ended;
  timer.cancel();
  stopListening();
}
