// What the visitor wants to see. The address has it, for bookmarks and links.

const state = { view: "locks", find: "", show: "all", node: "", period: "", sort: "", back: false, open: false };
/** The row that the keyboard is at: its key, and where it was last. */
const cursor = { key: null, index: 0 };

function readAddress() {
  const said = new URLSearchParams(location.hash.slice(1));
  state.view = Object.hasOwn(views, said.get("view")) ? said.get("view") : "locks";
  state.find = (said.get("find") ?? "").slice(0, 200);
  state.show = Object.hasOwn(shows, said.get("show")) ? said.get("show") : "all";
  state.node = said.get("daemon") ?? "";
  state.period = PERIODS.has(said.get("period")) ? said.get("period") : "";
  state.open = said.has("open");
  if (state.open) cursor.key = said.get("open");
  at("find").value = state.find;
  document.querySelector(`#show [value="${state.show}"]`).checked = true;
  titles();
  changed();
}

let written = 0;
function writeAddress(isNewPlace = false) {
  const { view, find, show, node, period } = state;
  const said = { view: view === "locks" ? "" : view, find, show: show === "all" ? "" : show, daemon: node, period, open: state.open ? cursor.key : "" };
  const text = new URLSearchParams(Object.entries(said).filter(([, value]) => value)).toString();
  const url = text ? `#${text}` : location.pathname;
  clearTimeout(written);
  // Browsers allow only so many of these in a minute.
  if (isNewPlace) history.pushState(null, "", url);
  else written = setTimeout(() => history.replaceState(null, "", url), 300);
}
