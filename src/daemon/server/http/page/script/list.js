// The list: its order, and the rows that can be seen.

let rows = [];
let isChanged = false;
let isDue = false;

/** Draws soon, and arranges the rows anew before. */
function changed() {
  isChanged = true;
  soon();
}

function soon() {
  if (!isDue) requestAnimationFrame(draw);
  isDue = true;
}

function arrange() {
  isChanged = false;
  const view = views[state.view];
  const words = state.find.toLowerCase().split(/\s+/).filter(Boolean);
  const items = view.items();
  const has = (item, word) => item.text.includes(word) || (state.view === "locks" && settings.byName.get(item.key)?.text.includes(word));
  let found = items.filter((item) => words.every((word) => has(item, word)));
  if (state.view === "locks") {
    const isMeant = (daemon) => [daemon, hostOf(daemon)].includes(state.node);
    if (state.node) found = found.filter((lock) => lock.daemons.some(isMeant));
    // Pauses are counted only at the top: one row can have many.
    for (const name of ["all", "waited", "long"]) {
      put(document.querySelector(`#show [value="${name}"] + span b`), number(found.filter(shows[name]).length));
    }
    at("show-paused").hidden = state.show !== "paused" && !items.some(shows.paused);
    found = found.filter(shows[state.show]);
    nodes(items);
  }
  const [, order] = view.columns[state.sort || view.first];
  const orders = [order, by((item) => item.held ?? 0), by((item) => item.key)];
  found.sort((a, b) => orders.reduce((decided, next) => decided || next(a, b), 0));
  if (state.back) found.reverse();
  rows = found;
  const index = rows.findIndex((item) => item.key === cursor.key);
  if (index >= 0) cursor.index = index;
  const doubt = view.doubt?.();
  const total = view.total(items.length) + (doubt ? ", incomplete" : "");
  at("doubt").hidden = !doubt || !items.length;
  put(at("doubt"), doubt ? `Incomplete: ${doubt}` : "");
  document.querySelector("[data-view=members]").hidden = !settings.pools.length && state.view !== "members";
  put(at("extent"), view.extent());
  badge("jobs", jobs.list.filter(needsAttention).length, "late, failed, hung or unknown");
  badge("daemons", daemons.list.filter((daemon) => stateOf(daemon)[1] === "bad").length, "in trouble");
  at("count").toggleAttribute("data-unlisted", unlisted > 0 || Boolean(doubt));
  put(at("count"), found.length < items.length ? `${number(found.length)} of ${total}` : total);
  at("empty").hidden = found.length > 0;
  const [missing, ...first] = items.length ? ["Nothing matches."] : view.missing();
  // A free lock or a pattern has no row, but can be paused.
  const sought = state.find.trim();
  const name = state.view === "locks" && (isName(sought) || isPattern(sought)) ? sought : "";
  // What is there already stays, with a selection in it.
  if (missing + first + name !== at("empty").dataset.shown) {
    at("empty").dataset.shown = missing + first + name;
    at("empty").replaceChildren(make("p", "", missing), ...(first.length ? [command(...first)] : []), ...(name ? [actionBar(leadsTo(`Open ${name}`, "locks", name))] : []));
  }
  at("list").setAttribute("aria-rowcount", rows.length + 1);
}

/** Shows on the button of a list how many of its rows need attention. */
function badge(view, count, what) {
  const button = document.querySelector(`[data-view=${view}]`);
  put(button.lastChild, count ? number(count) : "");
  button.title = count ? `${number(count)} ${what}` : "";
}

/** Offers the daemons whose locks there are, if there are several. */
function nodes(items) {
  const holding = new Set(items.flatMap((lock) => lock.daemons));
  const known = [...new Set([...holding].map((daemon) => (crowded.has(hostOf(daemon)) ? daemon : hostOf(daemon))))].sort();
  if (state.node && !known.includes(state.node)) known.push(state.node);
  const select = at("node");
  if (known.join("\n") !== select.dataset.known) {
    select.dataset.known = known.join("\n");
    const name = (daemon) => visible(daemon.includes("#") ? daemonName(daemon, true) : daemon);
    select.replaceChildren(new Option("all", ""), ...known.map((daemon) => new Option(name(daemon), daemon)));
  }
  select.value = state.node;
  at("daemons").hidden = known.length < 2;
}

function titles() {
  const { columns, label, kind, first } = views[state.view];
  const sorted = state.sort || first;
  const title = ([id, [text, , , falls = false]]) => {
    const button = make("button", "", text);
    button.type = "button";
    button.onclick = () => {
      state.back = sorted === id && !state.back;
      state.sort = id;
      titles();
      changed();
      document.querySelector(`#titles .${id} button`).focus();
    };
    const cell = make("div", id, button);
    cell.setAttribute("role", "columnheader");
    if (id === sorted) cell.setAttribute("aria-sort", state.back === falls ? "ascending" : "descending");
    return cell;
  };
  at("titles").replaceChildren(...Object.entries(columns).map(title));
  at("list").setAttribute("aria-label", label);
  at("list").className = kind;
  at("show").hidden = state.view !== "locks";
  at("daemons").hidden = true;
  at("periods").hidden = state.view !== "history";
  markPeriod(at("periods"), state.period || "24h");
  for (const button of at("views").children) button.setAttribute("aria-pressed", button.dataset.view === state.view);
}

function newRow(_, index) {
  const cell = (id) => {
    const cell = make("div", `cell ${id}`, make("span", "main"), make("span", "more"), make("span", "tag"), make("span", "flag"));
    cell.setAttribute("role", "gridcell");
    return cell;
  };
  const row = make("div", "row cells", ...Object.keys(views.locks.columns).map(cell));
  row.id = `row-${index}`;
  row.setAttribute("role", "row");
  return row;
}

/** Draws the rows that can be seen, however many there are. */
function draw() {
  isDue = false;
  // First, since the list has less room beside it.
  showDetail();
  if (isChanged || state.show === "long") arrange();
  const height = at("place-of-row").offsetHeight || 1;
  at("rows").style.height = `${rows.length * height}px`;
  const above = Math.floor(-at("rows").getBoundingClientRect().top / height) - 3;
  const count = Math.min(rows.length, Math.ceil(innerHeight / height) + 6);
  const first = Math.max(0, Math.min(above, rows.length - count));
  const shown = at("window");
  shown.style.transform = `translateY(${first * height}px)`;
  while (shown.children.length > count) shown.lastChild.remove();
  while (shown.children.length < count) shown.append(newRow(null, shown.children.length));
  const columns = Object.values(views[state.view].columns);
  let active = "";
  [...shown.children].forEach((row, place) => {
    const item = rows[first + place];
    const isActive = item.key === cursor.key;
    if (isActive) active = row.id;
    row.setAttribute("aria-rowindex", first + place + 2);
    row.setAttribute("aria-selected", isActive);
    columns.forEach(([, , texts], column) => {
      const [main, more, tag, weight = "", flag = ""] = texts(item);
      const cell = row.children[column];
      [main, more, tag, flag].forEach((text, part) => putInCell(cell.children[part], text));
      cell.dataset.weight = weight;
      cell.lastChild.classList.toggle("bad", /failed|hung/.test(flag));
    });
  });
  at("list").setAttribute("aria-activedescendant", active);
}
