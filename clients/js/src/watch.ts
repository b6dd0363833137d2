// Turns the events `locks` into snapshots. A watch has a connection of its own, because only the
// end of its session ends it, and a daemon serves few of them.

import { open, type Route } from "./connect.js";
import type { Connection } from "./connection.js";
import { onAbort } from "./options.js";
import { LIST_MAX, type Listed, listed, type Snapshot } from "./views.js";

export async function* snapshots(
  parent: Connection,
  route: Route,
  all: boolean,
  signal: AbortSignal | undefined,
): AsyncGenerator<Snapshot, void> {
  if (parent.session.ended) throw parent.session.ended;
  const { connection } = await open(route, signal);
  const locks = new Map<string, Listed>();
  let latest: Snapshot | undefined;
  let wake = () => {};
  const drop = () => connection.drop();
  const stopListening = onAbort(signal, drop);
  parent.onEnded.add(drop);
  connection.onEnded.add(() => wake());
  try {
    await connection.call((session, outcome) => {
      session.ask({ op: "watch", all: all || undefined }, outcome);
      session.watcher = (event) => {
        if (event.reset) locks.clear();
        for (const name of Array.isArray(event.gone) ? event.gone : []) locks.delete(name);
        for (const each of listed(event)) locks.set(each.lock, each);
        if (locks.size > LIST_MAX) throw new Error("a list of locks without end");
        if (event.more) return;
        latest = {
          locks: [...locks.values()].sort((a, b) => (a.lock < b.lock ? -1 : 1)),
          unlisted: Number(event.unlisted ?? 0),
        };
        wake();
      };
    });
    for (;;) {
      const ended = parent.session.ended ?? connection.session.ended;
      if (ended) throw ended;
      const snapshot = latest;
      latest = undefined;
      if (snapshot) yield snapshot;
      else
        await connection.during(
          new Promise<void>((resolve) => {
            wake = resolve;
          }),
        );
    }
  } catch (error) {
    signal?.throwIfAborted();
    throw error;
  } finally {
    stopListening();
    parent.onEnded.delete(drop);
    drop();
  }
}
