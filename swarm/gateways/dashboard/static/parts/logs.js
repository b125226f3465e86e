// The logs of all tasks of some services together, or of one task. The nodes do the searching.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { count } from "../format.js";
import { html, useStream } from "../hooks.js";
import { cluster, isDown, nameOfTask, now } from "../store.js";
import { interpretCodes } from "./ansi.js";
import { Filter, Message, Notices } from "./basics.js";
import { LogLine } from "./log-line.js";

/**
 * `isComplete` is true once all past lines have arrived. `isCut` is true if older lines were left out.
 * @typedef {{at: number, length: number, element: any}} Line
 * @typedef {{key: string, lines: Line[], warnings: string[], isComplete: boolean, isCut: boolean}} Log
 */

// Older lines are dropped, so that a busy log can't make the page slow.
const LINES_KEPT = 2000;
const CHARACTERS_KEPT = 32 << 20;
// Without a period or a search, the log begins with this many lines.
const LAST_LINES = 100;
const MINUTES_BY_PERIOD = { "Last 5 minutes": 5, "Last hour": 60, "Last day": 1440, "Last 14 days": 20_160 };
// The managers refuse a longer text.
const SEARCH_BYTES_MAX = 1000;
// A search starts when the user has stopped typing for this long.
const TYPING_PAUSE_MS = 300;
// In a zoomed page, the end of the log isn't at a whole pixel.
const END_TOLERANCE_PX = 2;

/** @param {{services: import("../store.js").Service[], task?: import("../store.js").Task, onShowAll?(): void}} props */
export function Logs({ services, task, onShowAll }) {
  const [typed, setTyped] = useState("");
  const [period, setPeriod] = useState("");
  const [follows, setFollows] = useState(true);
  const search = useSettled(typed.toWellFormed());
  const isTooLong = new TextEncoder().encode(search).length > SEARCH_BYTES_MAX;
  const sinceMs = useMemo(
    () => (period ? Math.round(now() - MINUTES_BY_PERIOD[period] * 60_000) : 0),
    [period, search],
  );
  const options = {
    stdout: true,
    stderr: true,
    follow: true,
    // The extra line shows whether there are more.
    tail: (period || search ? LINES_KEPT : LAST_LINES) + 1,
    sinceNs: `${sinceMs}000000`,
    grep: search,
    ignoreCase: true,
  };
  const references = task ? [task.id] : services.map((service) => service.id);
  const { log, error } = useLog(
    isTooLong ? null : { references, options },
    // A node that returns brings lines that were missing.
    [...services.map((service) => service.revision), ...[...cluster.nodes.keys()].filter(isDown)].join(),
    () => setFollows(false),
  );
  useEffect(() => setFollows(true), [search, period, task?.id]);
  // While the user reads, the lines stay as they are, even if the call starts again.
  const paused = useRef(log);
  if (follows || !paused.current.isComplete || paused.current.key !== log.key) paused.current = log;
  const { lines, isComplete, isCut } = paused.current;
  const elements = useMemo(() => lines.map((line) => line.element), [lines]);
  const scrolling = useFollowing(follows, setFollows, lines);

  const failure = isTooLong ? `Search for a text of at most ${count(SEARCH_BYTES_MAX, "byte")}.` : error;
  const remedy =
    period || search
      ? `Narrow the search, or use \`swarmctl ${services.length > 1 ? "stack" : "service"} logs\`.`
      : "Search, or choose a period.";
  const cut =
    isCut && `Only the newest ${count(lines.length, search ? "matching line" : "line")} are shown. ${remedy}`;
  const waiting = search ? "Searching…" : "Loading…";
  const nothing = search ? "No line matches." : `There are no lines ${period ? "in this period" : "yet"}.`;
  return html`
    <div class="heading">
      <h2>Logs${task && ` of ${nameOfTask(task)}`}</h2>
      ${task && html`<button onClick=${onShowAll}>Show all tasks</button>`}
      <${Filter} label="Search the logs" value=${typed} onInput=${setTyped} />
      <select aria-label="Start of the logs" onChange=${(event) => setPeriod(event.target.value)}>
        <option value="">${search ? "All kept lines" : `Last ${LAST_LINES} lines`}</option>
        ${Object.keys(MINUTES_BY_PERIOD).map((text) => html`<option>${text}</option>`)}
      </select>
      <label><input type="checkbox" checked=${follows} onChange=${() => setFollows(!follows)} /> Follow</label>
    </div>
    <${Notices} texts=${[failure, ...log.warnings]} />
    <div class="logs" id="logs" ...${scrolling} role="log" aria-live="off" aria-busy=${!isComplete && !failure} aria-label="Log lines" tabindex="0">
      ${elements}
      ${!failure && (!isComplete || !lines.length) && html`<span class="quiet">${isComplete ? nothing : waiting}</span>`}
    </div>
    ${cut && html`<p class="quiet"><${Message} text=${cut} /></p>`}
  `;
}

/** Return `text` as it was at the last pause in typing. */
function useSettled(text) {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(setSettled, TYPING_PAUSE_MS, text);
    return () => clearTimeout(timer);
  }, [text]);
  return settled;
}

/** Return the attributes of a view that stays at its end, until the user scrolls up. */
function useFollowing(follows, setFollows, lines) {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  const lastTop = useRef(0);
  /** Return true if the user has scrolled up. */
  const onScroll = () => {
    const { scrollTop, scrollHeight, clientHeight } = /** @type {HTMLElement} */ (ref.current);
    const isAtEnd = scrollHeight - scrollTop - clientHeight <= END_TOLERANCE_PX;
    const hasLeft = !isAtEnd && scrollTop < lastTop.current;
    if (hasLeft || (isAtEnd && scrollTop > lastTop.current)) setFollows(isAtEnd);
    lastTop.current = scrollTop;
    return hasLeft;
  };
  useLayoutEffect(() => {
    // New lines can arrive between the user's scrolling and its event.
    if (!follows || !ref.current || onScroll()) return;
    ref.current.scrollTop = ref.current.scrollHeight;
    lastTop.current = ref.current.scrollTop;
  }, [lines, follows]);
  return { ref, onScroll };
}

/** Return the newest lines in the order of their times, and the call's error. */
function useLog(request, version, onUnfold) {
  const key = JSON.stringify(request);
  /** @type {Log} */
  const empty = useMemo(() => ({ key, lines: [], warnings: [], isComplete: false, isCut: false }), [key]);
  const [log, setLog] = useState(empty);
  // The answers of one call are added in their order, although some take longer to interpret.
  const queue = useRef({ added: Promise.resolve() });
  const onAnswer = ({ lines = [], warnings = [], isComplete = false }) => {
    const own = queue.current;
    return (own.added = own.added.then(async () => {
      const added = await Promise.all(lines.map((line) => makeLine(line, request.options.grep, onUnfold)));
      if (queue.current !== own) return;
      setLog((old) => ({
        ...addLines(old, added, old.isComplete ? LINES_KEPT : request.options.tail - 1),
        warnings: [...new Set([...old.warnings, ...warnings])],
        isComplete: old.isComplete || isComplete,
      }));
    }));
  };
  const onStart = () => ((queue.current = { added: Promise.resolve() }), setLog(empty));
  const error = useStream("ServiceLogs", request, onAnswer, onStart, version);
  return { log: log.key === key ? log : empty, error };
}

/** @param {Log} log @param {Line[]} added @returns {Log} */
function addLines(log, added, linesMax) {
  const all = [...log.lines, ...added].sort((a, b) => a.at - b.at);
  let characters = 0;
  const lastDropped = all.findLastIndex((line) => (characters += line.length) > CHARACTERS_KEPT);
  const lines = all.slice(lastDropped + 1).slice(-linesMax);
  return { ...log, lines, isCut: log.isCut || lines.length < all.length };
}

let linesMade = 0;

/** The server names a task that the cluster has forgotten. @returns {Promise<Line>} */
async function makeLine([taskId, at, text, forgottenName], search, onUnfold) {
  const task = cluster.tasks.get(taskId);
  const name = forgottenName || (task ? nameOfTask(task) : taskId.slice(0, 12));
  const props = { at, name, pieces: await interpretCodes(text), search, onUnfold };
  return { at, length: text.length, element: html`<${LogLine} key=${linesMade++} ...${props} />` };
}
