// Text. Whatever others have written reaches the page through visible().

const at = (id) => document.getElementById(id);

/** Characters that hide text, change its direction or end a line, as the command escapes them. */
const HIDDEN = /[\p{Cc}\u{ad}\u{61c}\u{200b}-\u{200f}\u{2028}-\u{202e}\u{2060}-\u{206f}\u{feff}\u{fff9}-\u{fffb}\u{e0000}-\u{e007f}]/gu;
const visible = (text) => String(text).replace(HIDDEN, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);

/** Sets the text of an element, if it differs: a selection in it stays. */
function put(element, text) {
  const shown = visible(text ?? "");
  if (element.textContent !== shown) element.textContent = shown;
}

function make(tag, kind, ...parts) {
  const element = document.createElement(tag);
  if (kind) element.className = kind;
  element.append(...parts.filter((part) => part != null).map((part) => (part instanceof Node ? part : visible(part))));
  return element;
}

/** Those of the parts that are there, with dots between them. Each keeps its own direction of writing. */
const dotted = (parts) => parts.filter(Boolean).flatMap((part) => [" · ", part instanceof Node ? part : make("bdi", "", part)]).slice(1);

function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds / 60) % 60} min`;
  return `${Math.floor(seconds / 86400)} d ${Math.floor(seconds / 3600) % 24} h`;
}

/** Compares names so that 2 comes before 10. */
const naturally = new Intl.Collator("en", { numeric: true }).compare;
const number = (count) => count.toLocaleString("en");
const many = (count, one, several = `${one}s`) => `${number(count)} ${count === 1 ? one : several}`;
const clock = (moment) => {
  const date = new Date(moment);
  const time = date.toLocaleTimeString("en-GB");
  return date.toDateString() === new Date().toDateString() ? time : `${date.toLocaleDateString("en-CA")} ${time}`;
};
