// A shell in a task's container. The terminal library is loaded when the first one opens.

import { useEffect, useRef, useState } from "preact/hooks";
import { html } from "../hooks.js";
import { open } from "../socket.js";
import { nameOfNode, nameOfTask } from "../store.js";
import { Message } from "./basics.js";

const SHELL = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];
// Pasted text is sent in pieces of this many bytes, because messages have a size limit.
const INPUT_BYTES_MAX = 16_384;

/** @param {{task: import("../store.js").Task, onClose(): void}} props */
export function Terminal({ task, onClose }) {
  const screen = useRef(/** @type {HTMLElement | null} */ (null));
  const closeButton = useRef(/** @type {HTMLElement | null} */ (null));
  const [ending, setEnding] = useState("");
  useEffect(() => {
    const started = startShell(task.id, screen.current, setEnding, () => closeButton.current?.focus());
    started.catch(() => setEnding("The terminal didn't load. Reload the page."));
    return () => void started.then((stop) => stop());
  }, []);
  return html`
    <link rel="stylesheet" href="/static/vendor/xterm.css" />
    <div class="heading">
      <h2>Terminal in ${nameOfTask(task)} on ${nameOfNode(task.nodeId)}</h2>
      <span class="quiet" role="status"><${Message} text=${ending || "Press Ctrl-] to move the focus out."} /></span>
      <button ref=${closeButton} onClick=${onClose}>Close the terminal</button>
    </div>
    <div class="terminal-frame"><div ref=${screen}></div></div>
  `;
}

/** Show a shell in `element`, and return a function that ends it. */
async function startShell(taskId, element, onEnd, onLeave) {
  const [xterm, { FitAddon }] = await Promise.all([import("@xterm/xterm"), import("@xterm/addon-fit")]);
  const terminal = new xterm.Terminal({
    fontSize: 13,
    fontFamily: getComputedStyle(element).fontFamily,
    theme: { background: "#0f1319" },
  });
  const fitting = new FitAddon();
  terminal.loadAddon(fitting);
  terminal.open(element);
  fitting.fit();

  const exec = { command: SHELL, env: ["TERM=xterm-256color"], tty: true, stdin: true };
  const call = open("Attach", { reference: taskId, exec }, ({ stdout, stderr, exit }) => {
    if (exit) onEnd(exit.message || `The shell has ended with exit code ${exit.exitCode ?? 0}.`);
    const output = Uint8Array.from(atob(stdout ?? stderr ?? ""), (letter) => letter.charCodeAt(0));
    return new Promise((resolve) => terminal.write(output, () => resolve(null)));
  });
  call.ended.catch((error) => onEnd(error.message));

  const sendSize = () => call.send({ size: { rows: terminal.rows, columns: terminal.cols } });
  sendSize();
  terminal.onResize(sendSize);
  terminal.onData((text) => {
    const typed = new TextEncoder().encode(text);
    for (let start = 0; start < typed.length; start += INPUT_BYTES_MAX) {
      call.send({ stdin: btoa(String.fromCharCode(...typed.subarray(start, start + INPUT_BYTES_MAX))) });
    }
  });
  // The shell needs Tab and Escape, so another key must lead out of the terminal.
  terminal.attachCustomKeyEventHandler(
    (event) => !(event.ctrlKey && event.key === "]") || (onLeave(), false),
  );
  const resizing = new ResizeObserver(() => fitting.fit());
  resizing.observe(element);
  element.scrollIntoView({ block: "center" });
  terminal.focus();
  return () => (call.cancel(), resizing.disconnect(), terminal.dispose());
}
