// Notes. One that is a web address is a link, and every other one is text.

/** The address, if the whole text is one. A user before the host could pass for the host. */
function addressIn(text) {
  if (!/^https?:\/\/[^\s/\\@?#]+([/?#][^\s\\]*)?$/i.test(text ?? "") || text !== visible(text)) return null;
  try {
    return new URL(text);
  } catch {
    return null;
  }
}

/** A note as a link or as text. A `short` link is cut at the front, since a build's number is at the end. */
function noteOf(text, kind = "") {
  const url = addressIn(text);
  if (!url) return text;
  const anchor = make("a", kind, make("bdi", "", kind === "short" ? url.href.replace(/^https?:\/\/|\/$/g, "") : url.href));
  return Object.assign(anchor, { href: url.href, title: url.href, target: "_blank", rel: "noopener noreferrer" });
}

/** What a session does, in parts for `dotted`. */
const activityOf = (session) => [noteOf(session.note, "short"), session.command].filter((part) => part && part !== nameOf(session));

/** What a session does, for a cell of the list, which has room for a link or for text. */
const doing = (session) => (addressIn(session.note) ? { note: session.note } : activityOf(session).join(" · "));

/** Puts text or the result of `doing` into a cell. A link that has not changed stays, so that no click is lost. */
function putInCell(element, content) {
  if (element.dataset.note !== (content?.note ?? "")) {
    element.dataset.note = content?.note ?? "";
    element.replaceChildren(...(content?.note ? [noteOf(content.note, "short")] : []));
  }
  if (!content?.note) put(element, content);
}
