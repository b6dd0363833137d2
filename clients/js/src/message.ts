// A message to or from the daemon, before its fields are checked.

export type Message = Record<string, unknown>;

export function isObject(value: unknown): value is Message {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
