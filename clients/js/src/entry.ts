// The package's functions, for a platform that says how daemons are reached.

import { optionsAndWork, type RunArguments, type Work, workUnder } from "./acquire.js";
import { Client } from "./client.js";
import { open } from "./connect.js";
import { LEAD_RULES, type LeadOptions, lead } from "./lead.js";
import { connectionOf } from "./lock.js";
import { ONCE_RULES, type OnceOptions, type OnceResult, type OnceWork, runOnce } from "./once.js";
import { checkOptions, type Rules } from "./options.js";
import { checkOwnHolds, noteHold, within } from "./own-holds.js";
import { checkModeApplies, LOCK_RULES, type LockOptions, type Names } from "./params.js";
import { acquireInTurn } from "./queue.js";
import type { ConnectOptions, Route } from "./route.js";
import { refuseWork } from "./usage.js";

export function entry<Options extends ConnectOptions>(
  rules: Rules<Options>,
  routeOf: (options: Partial<Options>) => Route,
) {
  type Both = Partial<Options> & LockOptions;
  const allRules = { ...LOCK_RULES, ...rules };

  async function hold(names: Names, options: Both, hasWork: boolean) {
    checkOptions(options, allRules);
    checkModeApplies(names, options);
    const forLock: Record<string, unknown> = { signal: options.signal };
    for (const name of Object.keys(options)) if (name in LOCK_RULES) forLock[name] = options[name as keyof Both];
    const route = routeOf(options);
    const wanted = checkOwnHolds(route, names, forLock);
    const held = await acquireInTurn(route, names, forLock);
    noteHold(route, wanted, held, hasWork);
    return { route, held };
  }

  async function run<T>(names: Names, ...rest: RunArguments<Both, T>) {
    const [options = {} as Both, work] = optionsAndWork(rest);
    const { route, held } = await hold(names, options, true);
    return within(route, held, () => workUnder(connectionOf(held), held, options.signal, work));
  }

  return {
    async connect(server?: string | readonly string[] | Partial<Options>, more: Partial<Options> = {}) {
      const isAddress = typeof server === "string" || Array.isArray(server);
      // A URL has no members of its own. As options, it would select the default daemon.
      if (server instanceof URL) throw new TypeError("give the server as a string");
      checkOptions(more, rules);
      if (server && !isAddress && Object.keys(more).length > 0) {
        throw new TypeError("give all options in one object: connect(options) or connect(server, options)");
      }
      const options = (isAddress ? { ...more, server } : (server ?? more)) as Partial<Options>;
      checkOptions(options, rules);
      return new Client(await open(routeOf(options), options.signal));
    },
    async lock(names: Names, options: Both = {}) {
      // biome-ignore lint/complexity/noArguments: a rest parameter would be part of the type
      refuseWork(arguments);
      return (await hold(names, options, false)).held;
    },
    run,
    async once<T>(
      names: string | readonly string[],
      options: Partial<Options> & OnceOptions,
      work: OnceWork<T>,
    ): Promise<OnceResult<T>> {
      optionsAndWork([options, work as Work<T>]);
      checkOptions(options, { ...ONCE_RULES, ...rules });
      return runOnce(routeOf(options), names, options, work);
    },
    async lead<T>(names: Names, ...rest: RunArguments<Partial<Options> & LeadOptions, T>): Promise<T> {
      const [options = {} as Both, work] = optionsAndWork(rest);
      checkOptions(options, { ...LEAD_RULES, ...rules });
      // A wrong setting throws here. Later, it would pass for a daemon that is unreachable.
      routeOf(options);
      return lead((term) => run(names, options, term), work, options.signal);
    },
  };
}
