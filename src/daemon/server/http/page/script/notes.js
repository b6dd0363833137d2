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

const linkTo = ({ href }, kind, text) => Object.assign(make("a", kind, make("bdi", "", text)), { href, title: href, target: "_blank", rel: "noopener noreferrer" });

/** The end of an address, where a build's number is. */
function endOfAddress({ host, pathname, search }) {
  const parts = [host, ...(pathname + search).split("/").filter(Boolean)];
  return (parts.length > 2 ? ["…", ...parts.slice(-2)] : parts).join("/");
}

/** A note as a link or as text. */
const noteOf = (text, url = addressIn(text)) => (url ? linkTo(url, "", url.href) : text);
const shortLink = (url) => linkTo(url, "short", endOfAddress(url));
const shortAddress = (url) => make("span", "short", make("bdi", "", endOfAddress(url)));

/** What a session does, in parts for `dotted`. `shorten` draws a note that is an address. */
function activityOf(session, shorten = shortLink) {
  const url = addressIn(session.note);
  return [url ? shorten(url) : session.note, session.command].filter((part) => part && part !== nameOf(session));
}

/** What a session does, for a cell of the list, which has room for a link or for text. */
const doing = (session) => (addressIn(session.note) ? { note: session.note } : activityOf(session).join(" · "));

/**
 * Puts text or the result of `doing` into a cell. A link that has not changed stays, so that no
 * click is lost.
 */
function putInCell(element, content) {
  if (element.dataset.note !== (content?.note ?? "")) {
    element.dataset.note = content?.note ?? "";
    element.replaceChildren(...(content?.note ? [shortLink(addressIn(content.note))] : []));
  }
  if (!content?.note) put(element, content);
}
