// A service's slots, each with its current task. Earlier tasks are folded away.

import { useState } from "preact/hooks";
import { ago, listWords } from "../format.js";
import { html, useAnswer } from "../hooks.js";
import { canChange, cluster, isOwn, isRunning, nameOfTask } from "../store.js";
import { Dialog, Message, NodeLink, TaskState } from "./basics.js";
import { Table } from "./table.js";

/** @typedef {import("../store.js").Task} Task */

/** @param {{slots: import("../health.js").Slot[], onLogs(task: Task): void, onTerminal(task: Task): void}} props */
export function Slots({ slots, onLogs, onTerminal }) {
  const [unfolded, setUnfolded] = useState("");
  const [explained, setExplained] = useState(/** @type {Task | null} */ (null));
  // Slots with problems come first, so that they are on the first page.
  const isFine = (slot) => Number(isRunning(slot.current) && !slot.current.isUnhealthy);
  // A task that is starting shows the error of the task that it replaces.
  const errorOf = ({ current, tasks }) =>
    current.error || (current.failures && !isRunning(current) ? tasks[1]?.error : "");
  const rows = slots
    .toSorted((a, b) => isFine(a) - isFine(b))
    .flatMap((slot) => [
      { id: slot.key, slot, task: slot.current, error: errorOf(slot) },
      ...slot.tasks
        .filter((task) => unfolded === slot.key && task !== slot.current)
        .map((task) => ({ id: task.id, task, error: task.error })),
    ]);
  const nameSlot = ({ key, current, tasks }) => html`
    ${nameOfTask(current)}
    ${
      tasks.length > 1 &&
      html`<button class="link" aria-expanded=${unfolded === key} onClick=${() => setUnfolded(unfolded === key ? "" : key)}>${tasks.length - 1} earlier</button>`
    }
  `;
  const columns = [
    {
      title: "Replica",
      width: "20%",
      cell: ({ slot, task }) =>
        slot ? nameSlot(slot) : html`<span class="earlier">revision ${task.revision}</span>`,
    },
    { title: "State", width: "11%", cell: ({ task }) => html`<${TaskState} task=${task} />` },
    { title: "Node", width: "12%", cell: ({ task }) => html`<${NodeLink} id=${task.nodeId} />` },
    { title: "Changed", width: "10%", cell: ({ task }) => ago(task.changedAt || task.createdAt) },
    { title: "Last error", cell: ({ error }) => error },
    {
      title: "Actions",
      width: "290px",
      cell: ({ task }) =>
        html`<${Actions} task=${task} onLogs=${onLogs} onTerminal=${onTerminal} onExplain=${setExplained} />`,
    },
  ];
  return html`
    <${Table} label="Replicas" columns=${columns} rows=${rows} empty="This service has no tasks." />
    ${explained && html`<${Explanation} task=${explained} onClose=${() => setExplained(null)} />`}
  `;
}

function Actions({ task, onLogs, onTerminal, onExplain }) {
  const button = (text, onClick) =>
    html`<button class="small" aria-label="${text} ${nameOfTask(task)}" onClick=${() => onClick(task)}>${text}</button>`;
  return [
    isOwn(task.serviceId) && task.nodeId && button("Logs", onLogs),
    canChange(task.serviceId) && isRunning(task) && button("Terminal", onTerminal),
    isOwn(task.serviceId) && button(task.nodeId ? "Why here?" : "Why no node?", onExplain),
  ];
}

/** @param {{task: Task, onClose(): void}} props */
function Explanation({ task, onClose }) {
  const exists = cluster.tasks.has(task.id);
  const answer = useAnswer("Explain", exists ? { task: task.id } : null);
  const { placed = [], waiting = [], failing = [] } = answer ?? {};
  return html`
    <${Dialog} title="Placement of ${nameOfTask(task)}" onClose=${onClose}>
      ${!answer && html`<p class="quiet">${exists ? "Asking the managers…" : "This task no longer exists."}</p>`}
      ${placed.map((one) => html`<p>It is on ${one.hostname}. <${Message} text=${one.reason} /></p><${Refusals} refusals=${one.refusals} />`)}
      ${waiting.map((group) => html`<p>No node can run it. <${Message} text=${group.advice} /></p><${Refusals} refusals=${group.refusals} />`)}
      ${failing.map((slot) => html`<p>This replica has failed. <${Message} text=${slot.outlook} /></p>`)}
      ${answer && !placed.length && !waiting.length && html`<p>This task has ended.</p>`}
      <div class="buttons"><button onClick=${onClose}>Close</button></div>
    <//>
  `;
}

/** The reasons why nodes can't run a task. Nodes with the same reason share a line. */
export function Refusals({ refusals }) {
  const groups = [...Map.groupBy(refusals, (refusal) => refusal.reason)].slice(0, 10);
  const listNames = (group) =>
    listWords(
      group.map((refusal) => refusal.hostname),
      3,
    );
  return (
    refusals.length > 0 &&
    html`<ul>${groups.map(([reason, group]) => html`<li>${listNames(group)}: <${Message} text=${reason} /></li>`)}</ul>`
  );
}
