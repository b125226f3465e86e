// The logs of all tasks of some services together, or of one task.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { matches, timeOfDay } from "../format.js";
import { html, useStream } from "../hooks.js";
import { cluster, nameOfTask, now } from "../store.js";
import { colourText, removeColours } from "./ansi.js";
import { Filter } from "./basics.js";

/** @typedef {{at: number, text: string, element: any}} Line */

// Older lines are dropped, so that a busy log can't make the page slow.
const LINES_KEPT = 2000;
const LINE_LENGTH_MAX = 4000;
// Maps each choice of a start to its age in minutes. With 0, the last lines of each task are read.
const STARTS = { "Last 100 lines": 0, "Last 5 minutes": 5, "Last hour": 60, "Last day": 1440 };

/** @param {{services: import("../store.js").Service[], task?: import("../store.js").Task, onShowAll?(): void}} props */
export function Logs({ services, task, onShowAll }) {
  const [search, setSearch] = useState("");
  const [sinceMs, setSinceMs] = useState(0);
  const [follows, setFollows] = useState(true);
  const options = {
    stdout: true,
    stderr: true,
    follow: true,
    tail: sinceMs ? LINES_KEPT : 100,
    sinceNs: `${sinceMs}000000`,
  };
  const { lines, warning } = useLines(
    { references: task ? [task.id] : services.map((service) => service.id), options },
    follows,
    services.map((service) => service.revision).join(),
  );
  const view = useRef(/** @type {HTMLElement | null} */ (null));
  const shown = useMemo(
    () => lines.filter((line) => matches(line.text, search)).map((line) => line.element),
    [lines, search],
  );
  useLayoutEffect(() => void (follows && view.current?.scrollTo(0, view.current.scrollHeight)), [shown]);
  const chooseStart = ({ target }) =>
    setSinceMs(STARTS[target.value] && Math.round(now() - STARTS[target.value] * 60_000));
  return html`
    <div class="heading">
      <h2>Logs${task && ` of ${nameOfTask(task)}`}</h2>
      ${task && html`<button onClick=${onShowAll}>Show all tasks</button>`}
      <${Filter} label="Search the logs" value=${search} onInput=${setSearch} />
      <select aria-label="Start of the logs" onChange=${chooseStart}>${Object.keys(STARTS).map((text) => html`<option>${text}</option>`)}</select>
      <label><input type="checkbox" checked=${follows} onChange=${() => setFollows(!follows)} /> Follow</label>
    </div>
    ${warning && html`<p class="notice">${warning}</p>`}
    <div class="logs" id="logs" ref=${view} role="log" aria-live="off" aria-label="Log lines" tabindex="0">
      ${shown.length ? shown : html`<span class="quiet">${lines.length ? "No line matches." : "There are no lines yet."}</span>`}
    </div>
  `;
}

/** Return the newest lines in the order of their times. While `follows` is false, they stay as they are. */
function useLines(request, follows, version) {
  const [lines, setLines] = useState(/** @type {Line[]} */ ([]));
  const [warning, setWarning] = useState("");
  const shown = useRef(lines);
  const addLines = (batch) => {
    if (batch.warnings.length) setWarning(batch.warnings.join(" "));
    const added = batch.lines.slice(-LINES_KEPT).map(makeLine);
    setLines((old) => [...old, ...added].sort((a, b) => a.at - b.at).slice(-LINES_KEPT));
  };
  const error = useStream(
    "ServiceLogs",
    request,
    addLines,
    () => (setLines([]), setWarning(""), (shown.current = [])),
    version,
  );
  if (follows || !shown.current.length) shown.current = lines;
  return { lines: shown.current, warning: error || warning };
}

let linesMade = 0;

/** @returns {Line} */
function makeLine([taskId, at, whole]) {
  const task = cluster.tasks.get(taskId);
  const name = task ? nameOfTask(task) : taskId.slice(0, 12);
  const text = whole.length > LINE_LENGTH_MAX ? `${whole.slice(0, LINE_LENGTH_MAX)}…` : whole;
  const element = html`
    <div key=${linesMade++}><span class="quiet">${timeOfDay(at)}</span> <span class="bold">${name}</span> ${colourText(text)}</div>
  `;
  return { at, text: `${name} ${removeColours(text)}`, element };
}
