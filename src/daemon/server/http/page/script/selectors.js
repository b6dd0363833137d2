// Labels, and what a request asks of a pool, in words (`where` in docs/reference/protocol.md).

const labelText = ([key, value]) => `${key}=${value}`;
const labelsText = (labels) => Object.entries(labels ?? {}).map(labelText).join(" ");

/**
 * As in "1 with kind=board, and 1 named probe1 or probe2". It is empty if any one member will do.
 */
function selectionText({ take = 1, where = {} }) {
  const kinds = new Map();
  for (const [numbered, value] of Object.entries(where)) {
    const [, kind, key] = /^(?:(\d)\/)?(.*)$/s.exec(numbered);
    kinds.set(kind, (kinds.get(kind) ?? new Map()).set(key, value));
  }
  if (!kinds.size) return take > 1 ? number(take) : "";
  return [...kinds.values()].map((kind) => kindText(kind, Number(kind.get("@take") ?? take))).join(", and ");
}

function kindText(kind, take) {
  const labels = [...kind].filter(([key]) => !key.startsWith("@")).map(labelText).join(" ");
  const [among, except] = ["@member", "@except"].map((key) => kind.get(key)?.split(","));
  const which = !among ? number(take) : among.length === take ? among.join(" and ") : `${number(take)} named ${among.join(" or ")}`;
  return [which, labels && `with ${labels}`, except && `other than ${except.join(" or ")}`].filter(Boolean).join(" ");
}
