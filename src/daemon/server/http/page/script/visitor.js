// What the visitor does.

function look(view, key = null, daemon = state.node, find = "") {
  Object.assign(state, { view, sort: "", back: false, open: key != null, find, node: daemon });
  Object.assign(cursor, { key, index: 0 });
  at("find").value = find;
  titles();
  changed();
  writeAddress(true);
  readMore();
}

function choose(index, opens = state.open) {
  const item = rows[Math.max(0, Math.min(index, rows.length - 1))];
  if (!item) return;
  const isNewPlace = opens && !state.open;
  Object.assign(cursor, { key: item.key, index: rows.indexOf(item) });
  state.open = opens;
  const place = at("place-of-row");
  place.style.top = `${cursor.index * place.offsetHeight}px`;
  place.scrollIntoView({ block: "nearest" });
  if (isNewPlace) scrolled = scrollY;
  writeAddress(isNewPlace);
  draw();
}

/** Where the page was before the details took its place. */
let scrolled = 0;

function close() {
  if (!state.open) return;
  state.open = false;
  writeAddress();
  draw();
  at("list").focus({ preventScroll: true });
  scrollTo(0, scrolled);
}

function onListKey(event) {
  const page = Math.max(1, Math.floor(at("list").clientHeight / at("place-of-row").offsetHeight) - 2);
  const from = rows[cursor.index]?.key === cursor.key ? cursor.index : cursor.index - 1;
  const to = { ArrowDown: from + 1, ArrowUp: cursor.index - 1, PageDown: from + page, PageUp: from - page, Home: 0, End: rows.length - 1 }[event.key];
  if (event.target !== at("list") || event.ctrlKey || event.altKey || event.metaKey) return;
  if (to !== undefined) {
    choose(to);
  } else if (event.key === "Enter" || event.key === " ") {
    choose(cursor.index, true);
    at("detail").focus();
  } else {
    return;
  }
  event.preventDefault();
}

function onKey(event) {
  if (at("act").open) return;
  const isTyping = event.target.matches?.("input:not([type=radio]), select");
  if (event.key === "Escape") {
    if (event.target === at("find") && state.find) return;
    close();
  } else if (event.key === "/" && !isTyping && !event.ctrlKey && !event.altKey && !event.metaKey) {
    event.preventDefault();
    if (state.open && getComputedStyle(at("tools")).display === "none") close();
    at("find").focus();
    at("find").select();
  }
}

let announced = 0;
/** Tells those who do not see the list what a search has found. */
function announce() {
  clearTimeout(announced);
  announced = setTimeout(() => put(at("said"), at("count").textContent), 800);
}

function narrow(change) {
  Object.assign(state, change);
  writeAddress();
  changed();
  announce();
}

at("find").oninput = () => narrow({ find: at("find").value });
at("find").onkeydown = (event) => {
  if (event.key !== "ArrowDown" && event.key !== "Enter") return;
  event.preventDefault();
  at("list").focus();
  choose(0);
};
at("show").onchange = (event) => narrow({ show: event.target.value });
at("node").onchange = () => narrow({ node: at("node").value });
for (const button of at("views").children) button.onclick = () => look(button.dataset.view);
for (const group of [at("periods"), at("past-periods")]) {
  for (const period of PERIODS.keys()) {
    const button = group.appendChild(make("button", "", period.replace("m", " min").replace(/[hd]/, " $&")));
    button.type = "button";
    button.dataset.period = period;
    button.onclick = () => {
      [at("periods"), at("past-periods")].forEach((each) => markPeriod(each, period));
      narrow({ period });
      readMore();
    };
  }
}
at("lanes").onpointermove = at("lanes").onpointerdown = onTimelinePointer;
at("lanes").onkeydown = onTimelineKey;
at("lanes").onfocus = () => at("lanes").matches(":focus-visible") && at("timeline").scrollIntoView({ block: "nearest" });
at("troubled").onclick = () => look("jobs");
at("close").onclick = close;
at("list").onkeydown = onListKey;
// Those who come by keyboard see where they are.
at("list").onfocus = () => rows[cursor.index]?.key !== cursor.key && at("list").matches(":focus-visible") && choose(cursor.index);
at("window").onclick = ({ target }) => {
  const row = target.closest(".row");
  // Whoever selects text or follows a link does not want the details.
  if (row && !target.closest("a") && getSelection().isCollapsed) choose(Number(row.getAttribute("aria-rowindex")) - 2, true);
};
document.onkeydown = onKey;
document.onvisibilitychange = seen;
addEventListener("online", seen);
addEventListener("popstate", readAddress);
addEventListener("resize", soon);
document.addEventListener("scroll", soon, { capture: true, passive: true });
setInterval(() => {
  beat();
  tell();
  recall();
  readMore();
  soon();
}, 1000);

readAddress();
connect();
poll();
