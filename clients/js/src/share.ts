// Checks that the grant of a pool is what was asked for.

import { isObject, type Message } from "./message.js";
import { decode, isAny, isLabels, matches } from "./selector.js";
import type { Labels, Member, SlotRange } from "./views.js";
import { unsigned } from "./wire.js";

function memberOf(value: unknown): Member {
  const { name, labels = {} }: Message = isObject(value) ? value : {};
  if (typeof name !== "string" || !isLabels(labels)) throw new Error("a member without a name or labels");
  return { name, labels };
}

function rangeOf(value: unknown): SlotRange {
  const [first, count] = Array.isArray(value) ? value : [];
  return [unsigned(first, "a slot"), unsigned(count, "a number of slots")];
}

/** Reads the members or the slots of a grant, and throws unless they are what was asked for. */
export function shareOf(grant: Message, take: number, where: Labels | undefined) {
  const members = [grant.members ?? []].flat().map(memberOf);
  const ranges = [grant.ranges ?? []].flat().map(rangeOf);
  const slots = ranges.reduce((sum, [, count]) => sum + count, 0);
  const kinds = decode(take, where);
  // The grant lists the members kind by kind, so each kind takes its own from the front.
  const rest = [...members];
  const ofKinds = kinds.flatMap((kind) => rest.splice(0, kind.take).filter((member) => matches(kind, member)));
  const matching = new Set(ofKinds.map(({ name }) => name));
  const fits =
    members.length > 0
      ? slots === 0 && members.length === take && matching.size === take
      : slots === take && kinds.every(isAny);
  if (grant.mode !== "pool" || !fits) throw new Error("a grant of another part of a pool than was asked for");
  return { members, ranges };
}
