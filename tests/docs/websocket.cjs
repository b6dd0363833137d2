// Gives an old node the WebSocket of browsers, from Debian's package node-ws.
globalThis.WebSocket = require("/usr/share/nodejs/ws");
