// The connection.

const PING_MS = 5000;
/** After a silence of this length, what is shown is called stale. */
const DOUBT_MS = 3000;
/** After this one, the page connects again. */
const SILENCE_MS = 12000;
const PAUSE_MS = { least: 250, most: 8000 };
/** A page that nobody looks at leaves its place to others after this time. */
const UNSEEN_MS = 300000;

/** The visitor's token, if there is one. It stays in this tab. */
let token = sessionStorage.getItem("token") || undefined;
const link = { socket: null, asked: 0, heard: 0, known: 0, pause: PAUSE_MS.least, retry: 0, unseen: 0, refusal: "", complete: false };
/** This daemon, as its reply to hello says. */
let here = "";
let locks = new Map();
/** The locks of a new picture that is not complete yet. */
let coming = null;
let unlisted = 0;
/** Why locks of other daemons may be missing beyond those. */
let incomplete = "";

const isLive = () => link.complete && !(link.asked && Date.now() - link.asked > DOUBT_MS);
/** The moment that the page shows: ages stand still while nothing is known. */
const now = () => (isLive() ? Date.now() : link.known);

function connect() {
  abandonRequests();
  clearTimeout(link.retry);
  const url = new URL("distrilock", location.origin + location.pathname);
  url.protocol = location.protocol === "https:" ? "wss:" : "ws:";
  const socket = new WebSocket(url);
  Object.assign(link, { socket, asked: Date.now(), complete: false });
  const isOurs = (act) => (event) => socket === link.socket && act(event);
  socket.onopen = isOurs(() => {
    say({ id: "hello", ...hello(token) });
    say({ id: "watch", op: "watch", all: true });
  });
  socket.onmessage = isOurs(({ data }) => hear(JSON.parse(data)));
  socket.onclose = isOurs(disconnected);
}

function say(request, isSlow = false) {
  link.socket.send(JSON.stringify(request));
  if (!isSlow) link.asked ||= Date.now();
}

/** What waits for replies, by the ids of their requests. */
const awaited = new Map();
let lastId = 0;

/** Sends a request, and returns its reply. The wait for a slow one does not count as silence. */
function request(message, { isSlow } = {}) {
  return new Promise((resolve, reject) => {
    if (!link.complete) throw new Error("The daemon does not answer.");
    awaited.set(++lastId, (reply) => (reply.ok ? resolve(reply) : reject(Object.assign(new Error(reply.message), { word: reply.error }))));
    say({ ...message, id: lastId }, isSlow);
  });
}

function abandonRequests() {
  for (const answer of awaited.values()) answer({ error: "unanswered", message: "The daemon did not answer." });
  awaited.clear();
}

function hear(message) {
  Object.assign(link, { asked: 0, heard: Date.now() });
  if (message.event === "locks") take(message);
  else if (awaited.has(message.id)) awaited.get(message.id)(message);
  else if (message.ok === false) refused(message);
  else if (message.id === "hello") welcomed(message);
  else if (message.id === "watch") link.refusal = "";
  awaited.delete(message.id);
  if (link.complete) link.known = link.heard;
  tell();
}

/** Perhaps there is a place for this page later. */
function refused({ error, message }) {
  link.refusal = message;
  if (error === "denied") {
    deny(message);
    // The next attempt is made as nobody in particular, who may see something as well.
    token = undefined;
    sessionStorage.removeItem("token");
  }
  link.pause = PAUSE_MS.most;
  leave();
  disconnected();
}

function disconnected() {
  Object.assign(link, { socket: null, asked: 0, complete: false });
  coming = null;
  abandonRequests();
  // Not all pages at the same time.
  link.retry = setTimeout(connect, link.pause * (0.5 + Math.random() / 2));
  link.pause = Math.min(link.pause * 2, PAUSE_MS.most);
  tell();
}

function leave() {
  const { socket } = link;
  link.socket = null;
  socket?.close();
}

/** Once a second: asks for a sign of life, and gives up on a connection without any. */
function beat() {
  if (link.socket && link.asked && Date.now() - link.asked > SILENCE_MS) {
    leave();
    disconnected();
  } else if (link.complete && !link.asked && Date.now() - link.heard > PING_MS) {
    say({ op: "ping" });
  }
}

function seen() {
  clearTimeout(link.unseen);
  if (document.hidden) {
    link.unseen = setTimeout(() => {
      clearTimeout(link.retry);
      leave();
      Object.assign(link, { asked: 0, complete: false });
    }, UNSEEN_MS);
  } else if (!link.socket) {
    link.pause = PAUSE_MS.least;
    connect();
  }
}
