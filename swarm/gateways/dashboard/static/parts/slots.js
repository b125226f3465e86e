// A service's slots, each with its current task. Earlier tasks are folded away.

import { useState } from "preact/hooks";
import { ago } from "../format.js";
import { html, useAnswer } from "../hooks.js";
import { canChange, cluster, isOwn, isRunning, nameOfTask } from "../store.js";
import { Dialog, NodeLink, TaskState } from "./basics.js";

/** @typedef {import("../store.js").Task} Task */

const SLOTS_PER_STEP = 50;

/** @param {{slots: import("../health.js").Slot[], onLogs(task: Task): void, onTerminal(task: Task): void}} props */
export function Slots({ slots, onLogs, onTerminal }) {
  const [limit, setLimit] = useState(SLOTS_PER_STEP);
  const [unfolded, setUnfolded] = useState("");
  const [explained, setExplained] = useState(/** @type {Task | null} */ (null));
  if (!slots.length) return html`<p class="quiet">This service has no tasks.</p>`;
  // If not all slots fit, those with problems must be among the ones that are shown.
  const isFine = (slot) => Number(!slot.failure && isRunning(slot.current));
  const shown =
    slots.length > limit ? slots.toSorted((a, b) => isFine(a) - isFine(b)).slice(0, limit) : slots;
  const actions = { onLogs, onTerminal, onExplain: setExplained };
  return html`
    <div class="table-view whole">
      <table class="slots">
        <thead><tr>
          <th style="width: 18%">Slot</th><th style="width: 11%">State</th><th style="width: 13%">Node</th>
          <th style="width: 10%">Changed</th><th>Last error</th><th style="width: 290px">Actions</th>
        </tr></thead>
        ${shown.map(
          ({ key, current, tasks, failure }) => html`
          <tbody key=${key}>
            <${Row} task=${current} error=${current.error || failure?.error} ...${actions}>
              ${nameOfTask(current)}
              ${
                tasks.length > 1 &&
                html`<button class="link" aria-expanded=${unfolded === key}
                onClick=${() => setUnfolded(unfolded === key ? "" : key)}>${tasks.length - 1} earlier</button>`
              }
            <//>
            ${
              unfolded === key &&
              tasks
                .filter((task) => task !== current)
                .map(
                  (task) => html`
              <${Row} key=${task.id} task=${task} error=${task.error} ...${actions}><span class="earlier">revision ${task.revision}</span><//>`,
                )
            }
          </tbody>`,
        )}
      </table>
    </div>
    ${slots.length > limit && html`<button onClick=${() => setLimit(limit + SLOTS_PER_STEP)}>Show more of the ${slots.length} slots</button>`}
    ${explained && html`<${Explanation} task=${explained} onClose=${() => setExplained(null)} />`}
  `;
}

function Row({ task, error, onLogs, onTerminal, onExplain, children }) {
  const button = (text, onClick) =>
    html`<button class="small" aria-label="${text} ${nameOfTask(task)}" onClick=${() => onClick(task)}>${text}</button>`;
  return html`
    <tr>
      <td>${children}</td>
      <td><${TaskState} task=${task} /></td>
      <td><${NodeLink} id=${task.nodeId} /></td>
      <td>${ago(task.changedAt || task.createdAt)}</td>
      <td class="error" title=${error}>${error}</td>
      <td class="actions">
        ${isOwn(task.serviceId) && task.nodeId && button("Logs", onLogs)}
        ${canChange(task.serviceId) && isRunning(task) && button("Terminal", onTerminal)}
        ${isOwn(task.serviceId) && button(task.nodeId ? "Why here?" : "Why no node?", onExplain)}
      </td>
    </tr>
  `;
}

/** @param {{task: Task, onClose(): void}} props */
function Explanation({ task, onClose }) {
  const exists = cluster.tasks.has(task.id);
  const answer = useAnswer("Explain", exists ? { task: task.id } : null);
  const { placed = [], waiting = [], failing = [] } = answer ?? {};
  return html`
    <${Dialog} title="Placement of ${nameOfTask(task)}" onClose=${onClose}>
      ${!answer && html`<p class="quiet">${exists ? "Asking the managers…" : "This task no longer exists."}</p>`}
      ${placed.map((one) => html`<p>It is on ${one.hostname}. ${one.reason}</p><${Refusals} refusals=${one.refusals} />`)}
      ${waiting.map((group) => html`<p>No node can run it. ${group.advice}</p><${Refusals} refusals=${group.refusals} />`)}
      ${failing.map((slot) => html`<p>This slot has failed. ${slot.outlook}</p>`)}
      ${answer && !placed.length && !waiting.length && html`<p>This task has ended.</p>`}
      <div class="buttons"><button onClick=${onClose}>Close</button></div>
    <//>
  `;
}

/** The reasons why nodes can't run a task. Nodes with the same reason share a line. */
export function Refusals({ refusals }) {
  const namesByReason = new Map();
  for (const { hostname, reason } of refusals)
    namesByReason.set(reason, [...(namesByReason.get(reason) ?? []), hostname]);
  const listNames = (names) =>
    names.slice(0, 3).join(", ") + (names.length > 3 ? ` and ${names.length - 3} more` : "");
  return (
    refusals.length > 0 &&
    html`<ul>${[...namesByReason].slice(0, 10).map(([reason, names]) => html`<li>${listNames(names)}: ${reason}</li>`)}</ul>`
  );
}
