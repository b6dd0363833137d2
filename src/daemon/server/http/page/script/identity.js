// Who the visitor is. Only the daemon decides what that allows, for each request.

/** What the daemon has said of this session in its reply to hello. */
const visitor = { identity: undefined, hasTokens: false };

const hello = (secret) => ({ op: "hello", version: 1, name: "browser", note: "watches the locks", token: secret });

/** A token does not leave this host unless it is encrypted. */
const canSignIn = () => visitor.hasTokens && isSecureContext;

/** Whether the daemon has said that the visitor has this right for no name at all. */
const lacks = (right) => Boolean(right && visitor.rights && !visitor.rights.includes(right));

/** Greys out a button whose right is missing. It still leads to signing in, or to a command. */
function markRight(button) {
  const { right } = button.dataset;
  button.classList.toggle("denied", lacks(right));
  button.title = lacks(right) ? `You do not have the right "${right}"` : "";
}

function setRights(rights) {
  visitor.rights = rights;
  document.querySelectorAll("button[data-right]").forEach(markRight);
}

function welcomed({ node: host, identity, tokens }) {
  here = host;
  Object.assign(visitor, { identity, hasTokens: Boolean(tokens) });
  put(at("identity"), identity);
  put(at("sign"), token ? "Sign out" : "Sign in");
  at("sign").hidden = !token && !canSignIn();
}

/** Presents a token in the running session, so that an open dialog keeps what was typed. */
async function signIn(secret) {
  const reply = await request(hello(secret));
  // The daemon ignores a number, which it takes for a fence.
  if (/^[\d,+]+$/.test(secret)) throw new Error("The daemon does not know this token.");
  token = secret;
  sessionStorage.setItem("token", token);
  welcomed(reply);
  // They are unknown until the daemon is asked again.
  setRights(undefined);
  at("login").hidden = true;
  say({ id: "watch", op: "watch", all: true });
  settings.due = 0;
  lastReadings.clear();
}

at("sign").onclick = () => {
  if (token) {
    sessionStorage.removeItem("token");
    return location.reload();
  }
  openDialog({ verb: "Sign in", title: "Sign in", effect: "Your token tells the daemon who you are. The browser forgets it with this tab.", needsToken: true });
};

/** What to do after the daemon has denied an action. */
function remedyFor(right) {
  const rule = `an access rule with may = ["${right}"]`;
  if (canSignIn()) return `Enter a token that has this right. An administrator makes one with "distrilock token NAME", and gives it ${rule}.`;
  const https = isSecureContext ? "" : " Tokens work only over https or on the daemon's own host.";
  return `A browser proves who you are by a token or a client certificate. Ask an administrator for one ("distrilock token NAME"), and for ${rule}.${https}`;
}
