// Commands to copy, which are shown as they are copied.

/** A word for a shell. */
function word(text) {
  const shown = visible(text);
  return /^[\w@%+=:,./-]+$/.test(shown) ? shown : `'${shown.replaceAll("'", "'\\''")}'`;
}

/** What a command needs to reach this daemon, unless it finds it by itself. */
function server() {
  const { protocol, hostname, port } = location;
  const isHere = ["127.0.0.1", "localhost", "[::1]"].includes(hostname);
  const isSecure = protocol === "https:";
  const path = new URL("distrilock", location.origin + location.pathname).pathname;
  if (isHere && !isSecure && port === "40801" && path === "/distrilock") return [];
  // The command has ports of its own where an address has none.
  const address = `${isSecure ? "wss" : "ws"}://${hostname}:${port || (isSecure ? 443 : 80)}`;
  return ["--server", address + (path === "/distrilock" ? "" : path)];
}

/** The same for an administrator, who comes through the Unix socket. */
const adminServer = () => (node?.socket ? ["--server", `unix:${node.socket}`] : []);

/** A name with options behind it. One that begins with a dash comes last, where it is no option. */
const named = (name, ...options) => (name.startsWith("-") ? [...options, "--", name] : [typedName(name), ...options]);

/** A name, and perhaps a member of it, with options. */
function withMember(name, member, ...options) {
  if (member == null) return named(name, ...options);
  return [name, member].some((one) => one.startsWith("-")) ? [...options, "--", typedName(name), member] : [typedName(name), member, ...options];
}

const reasonOption = (reason) => (reason.startsWith("-") ? [`--reason=${reason}`] : ["--reason", reason || "REASON"]);

function command(...words) {
  const parts = ["distrilock", ...words.map(word)];
  const text = parts.join(" ");
  // A line ends between two words.
  const code = make("code", "", ...parts.flatMap((part) => [" ", make("span", "", part)]).slice(1));
  const button = make("button", "", "Copy");
  button.type = "button";
  button.ariaLabel = `Copy ${text}`;
  button.onclick = async () => {
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      // Pages that came without https have no clipboard.
      getSelection().selectAllChildren(code);
      document.execCommand("copy");
    }
    put(button, "Copied");
    put(at("said"), "Copied");
    setTimeout(() => put(button, "Copy"), 2000);
  };
  return make("div", "command", code, button);
}
