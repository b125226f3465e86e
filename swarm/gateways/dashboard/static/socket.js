// The page's only connection to the server. swarm/gateways/dashboard/tab.py describes the messages.

const RECONNECT_MS = 1000;
// The page reports its progress this often, and the server pauses a call that gets too far ahead.
const REPORT_MS = 100;
// A logout waits this long for the server.
const LOGOUT_MS = 2000;
const LOGGED_OUT = "You aren't logged in.";

/** @typedef {{name: string, canLogOut: boolean, grafana: string}} Visitor */
/** @typedef {{send(input: object): void, cancel(): void, ended: Promise<void>}} Call */

/** @type {Map<number, {onItem(item: any): any, resolve(): void, reject(error: Error): void, handled: number}>} */
const callById = new Map();
let lastId = 0;
/** @type {WebSocket} */
let socket;
/** @type {(reason: string) => void} */
let showLogin;
let isLoggedOut = false;

/**
 * Connect to the server, and reconnect whenever the connection is lost.
 * @param {(visitor: Visitor | null) => void} onChange Gets null when the connection is lost.
 * @param {(reason: string) => void} onLoginNeeded
 */
export async function connect(onChange, onLoginNeeded) {
  showLogin = onLoginNeeded;
  const connectLater = () => {
    onChange(null);
    setTimeout(() => connect(onChange, onLoginNeeded), RECONNECT_MS);
  };
  const session = await fetch(`/session?key=${readKey()}`)
    .then((response) => response.json())
    .catch(() => null);
  if (isLoggedOut) return;
  if (!session) return connectLater();
  // A reload removes all that the ended session has seen.
  if (session.loginReason) return socket ? location.reload() : onLoginNeeded(session.loginReason);
  // Somebody else may have logged in through another tab.
  if (socket && !socket.url.endsWith(`=${readKey()}`)) return location.reload();
  const scheme = location.protocol === "https:" ? "wss" : "ws";
  socket = new WebSocket(`${scheme}://${location.host}/socket?key=${readKey()}`);
  socket.onmessage = (event) => {
    const message = JSON.parse(event.data);
    if (message.hello) onChange(message.hello);
    else handleReply(message);
  };
  socket.onclose = () => {
    for (const call of callById.values())
      call.reject(new Error("The connection was lost before the server answered."));
    callById.clear();
    connectLater();
  };
}

/** Start a session and reload the page, or throw the server's reason. */
export async function logIn(/** @type {string} */ token) {
  const response = await fetch("/session", {
    method: "POST",
    body: token,
    referrerPolicy: "same-origin",
  }).catch(() => null);
  if (!response) throw new Error("The dashboard's server doesn't answer. Try again.");
  if (!response.ok) throw new Error(await response.text());
  localStorage.setItem("key", (await response.json()).key);
  location.reload();
}

/** Forget the key, without which the session is useless. Then ask the server to end the session. */
export async function logOut() {
  const key = readKey();
  localStorage.removeItem("key");
  disconnect();
  const response = await fetch(`/session?key=${key}`, {
    method: "DELETE",
    referrerPolicy: "same-origin",
    signal: AbortSignal.timeout(LOGOUT_MS),
  }).catch(() => null);
  showLogin(LOGGED_OUT);
  // Without a server, a reload would only show the browser's error page.
  if (response?.ok) location.reload();
}

// The browser's other tabs have the same session.
addEventListener("storage", ({ key, newValue }) => {
  if (key === "key" && newValue === null) (disconnect(), showLogin(LOGGED_OUT));
});

function disconnect() {
  isLoggedOut = true;
  if (!socket) return;
  socket.onmessage = socket.onclose = null;
  socket.close();
  callById.clear();
}

/** Return the key that the login has put into the address, and keep it for other tabs. */
function readKey() {
  if (location.hash.startsWith("#key=")) {
    localStorage.setItem("key", location.hash.slice("#key=".length));
    history.replaceState(null, "", location.pathname);
  }
  return localStorage.getItem("key") ?? "";
}

/**
 * Start a call. `onItem` gets each result, and may return a promise to slow the server down.
 * @param {string} method
 * @param {object} request
 * @param {(item: any) => unknown} onItem
 * @returns {Call}
 */
export function open(method, request, onItem) {
  const id = ++lastId;
  /** @type {Promise<void>} */
  const ended = new Promise((resolve, reject) => {
    if (socket.readyState !== WebSocket.OPEN) return reject(new Error("The page isn't connected."));
    callById.set(id, { onItem, resolve, reject, handled: 0 });
    send({ id, call: method, request });
  });
  return {
    ended,
    send: (input) => callById.has(id) && send({ id, input }),
    cancel: () => callById.delete(id) && send({ id, cancel: true }),
  };
}

/**
 * Make a call that has one result, and return that result.
 * @param {string} method
 * @param {object} request
 * @returns {Promise<any>}
 */
export async function ask(method, request) {
  let result;
  await open(method, request, (item) => (result = item)).ended;
  return result;
}

async function handleReply({ id, item, error, isRefused }) {
  const call = callById.get(id);
  if (!call) return;
  if (!item) {
    callById.delete(id);
    return error ? call.reject(Object.assign(new Error(error), { isRefused })) : call.resolve();
  }
  await call.onItem(item);
  if (call.handled++ > 0) return;
  setTimeout(() => {
    if (callById.has(id)) send({ id, handled: call.handled });
    call.handled = 0;
  }, REPORT_MS);
}

function send(message) {
  socket.send(JSON.stringify(message));
}
