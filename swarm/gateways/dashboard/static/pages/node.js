// One node: its state, resources and tasks, and the waiting tasks that it can't run.

import { useState } from "preact/hooks";
import { ago, bytes, compareText, cores, count, pairs, sentence } from "../format.js";
import { healthOfNode } from "../health.js";
import { html, useAnswer, usePolled, useStream } from "../hooks.js";
import { Facts, Message, MoreLinks, NotFound, ServiceLink, Summary, TaskState } from "../parts/basics.js";
import { NodeDrill } from "../parts/drill.js";
import { PlanDialog } from "../parts/plan.js";
import { Table } from "../parts/table.js";
import { UsageCharts } from "../parts/usage.js";
import { cluster, findNode, isAdmin, isRunning, nameOfTask, reservedOn, tasksOfNode } from "../store.js";

const VERB_BY_AVAILABILITY = { drain: "Drain", pause: "Pause", active: "Activate" };
// The keys are what swarm/gateways/dashboard/changes.py expects as `data`.
const DATA_CHOICES = {
  keep: "Move those with a standby. The others keep running here.",
  stop: "Stop them all until the node is back (--stop-stateful).",
  move: "Move them all with their volumes (--move-volumes).",
};
const DRAIN_POLL_MS = 2000;

const COLUMNS = [
  {
    title: "Task",
    value: nameOfTask,
    cell: (task) => {
      const service = cluster.services.get(task.serviceId);
      return service ? html`<${ServiceLink} service=${service}>${nameOfTask(task)}<//>` : nameOfTask(task);
    },
  },
  { title: "State", value: (task) => task.state, cell: (task) => html`<${TaskState} task=${task} />` },
  { title: "Changed", value: (task) => -task.changedAt, cell: (task) => ago(task.changedAt) },
  {
    title: "CPUs",
    value: (task) => task.usage?.nanoCpus ?? 0,
    cell: ({ usage }) => usage && cores(usage.nanoCpus / 1e9),
  },
  {
    title: "Memory",
    value: (task) => task.usage?.memoryBytes ?? 0,
    cell: ({ usage }) => usage && bytes(usage.memoryBytes),
  },
];

export function NodePage({ name }) {
  const [availability, setAvailability] = useState("");
  const node = findNode(name);
  const tasks = node ? tasksOfNode(node.id) : [];
  const usageByTask = useTaskUsage(
    node?.id,
    tasks
      .filter(isRunning)
      .map((task) => task.id)
      .sort(),
  );
  const isDraining = node?.availability === "drain";
  const { answer, isOutdated } = usePolled("Explain", isDraining ? { node: node.id } : null, DRAIN_POLL_MS);
  const drain = isDraining && !isOutdated ? answer?.node?.drain : undefined;
  if (!node) return html`<${NotFound} name=${name} />`;

  const rows = tasks.map((task) => ({ ...task, usage: usageByTask.get(task.id) }));
  const reserved = reservedOn(node.id);
  return html`
    <div class="heading">
      <h1>${node.name}</h1>
      <${MoreLinks} kind="node" name=${node.name} />
      ${
        isAdmin() &&
        Object.entries(VERB_BY_AVAILABILITY).map(
          ([value, verb]) => html`
        <button disabled=${node.availability === value && !isDraining} onClick=${() => setAvailability(value)}>${verb}</button>`,
        )
      }
    </div>
    <${Summary} health=${describeHealth(node, drain)}><${DrainObstacles} drain=${drain} node=${node} /><//>
    <${Facts} pairs=${[
      ["Role", node.id === cluster.report?.leader ? "manager, leader" : node.role],
      ["Address", node.address],
      ["Runtime", node.runtime],
      ["Reserved CPUs", `${cores(reserved.nanoCpus / 1e9)} of ${cores(node.nanoCpus / 1e9)}`],
      ["Reserved memory", `${bytes(reserved.memoryBytes)} of ${bytes(node.memoryBytes)}`],
      ["Labels", pairs(node.labels)],
      ["ID", node.id],
    ]} />
    <section>
      <h2>Usage</h2>
      <${UsageCharts} node=${node.id} />
    </section>
    <section>
      <h2>Tasks</h2>
      <${Table} label="Tasks" columns=${COLUMNS} empty="This node has no tasks." rows=${rows.sort((a, b) => compareText(nameOfTask(a), nameOfTask(b)))} />
    </section>
    <${RefusedTasks} node=${node} />
    ${isAdmin() && node.state !== "down" && html`<${NodeDrill} key=${node.id} node=${node} />`}
    ${availability && html`<${AvailabilityDialog} node=${node} availability=${availability} drain=${drain} onClose=${() => setAvailability("")} />`}
  `;
}

/** @returns {import("../health.js").Health} */
function describeHealth(node, drain) {
  if (!drain?.isStuck || node.state !== "ready") return healthOfNode(node);
  return { level: "bad", text: "The drain of this node can't finish." };
}

/** Why tasks or data are still on a drained node, and what the buttons can do about it. */
function DrainObstacles({ drain, node }) {
  if (!drain?.obstacles.length) return null;
  const forData = drain.canMoveVolumes
    ? "to move these tasks with their volumes, or to stop them until the node is back"
    : "to stop these tasks until the node is back";
  const choice = drain.canStopTasks ? forData : "to stop all tasks immediately";
  return html`
    ${drain.obstacles.map((text) => html`<p class="detail"><${Message} text=${text} /></p>`)}
    ${isAdmin() && node.state !== "down" && tasksOfNode(node.id).length > 0 && html`<p class="detail">Choose Drain again ${choice}. Activate ends the drain.</p>`}
  `;
}

/** Return what each task uses right now, by task id. The CPU load needs two measurements. */
function useTaskUsage(nodeId, taskIds) {
  const [usageByTask, setUsage] = useState(new Map());
  const compare = (old, now) => ({
    measured: now,
    memoryBytes: Number(now.memoryBytes ?? 0),
    nanoCpus: old
      ? (1e9 * ((now.cpuTotalNs ?? 0) - (old.cpuTotalNs ?? 0))) / (now.measuredAtNs - old.measuredAtNs)
      : 0,
  });
  useStream(
    "Stats",
    taskIds.length ? { node: nodeId } : null,
    ({ tasks = [] }) =>
      setUsage(
        (old) => new Map(tasks.map((task) => [task.taskId, compare(old.get(task.taskId)?.measured, task)])),
      ),
    undefined,
    taskIds.join(),
  );
  return usageByTask;
}

function RefusedTasks({ node }) {
  const pending = [...cluster.services.values()].map((service) => service.pending).join("");
  const waiting =
    useAnswer("Explain", pending ? { node: node.id } : null, pending + node.availability)?.waiting ?? [];
  return (
    waiting.length > 0 &&
    html`
    <section>
      <h2>Waiting tasks that can't run here</h2>
      <ul class="problems">
        ${waiting.map(
          ({ serviceId, serviceName, tasks, refusals }) => html`
          <li class="summary busy">
            ${cluster.services.has(serviceId) ? html`<${ServiceLink} service=${cluster.services.get(serviceId)} />` : serviceName}
            ${" "}<span><${Message} text=${sentence(`${count(Number(tasks), "task")} can't run here, because this node ${refusals[0].reason}`)} /></span>
          </li>`,
        )}
      </ul>
    </section>
  `
  );
}

function AvailabilityDialog({ node, availability, drain, onClose }) {
  // If the drain is held up, the dialog begins with a choice that gets it further.
  const [isRolling, setRolling] = useState(!drain?.obstacles.length || drain.canStopTasks);
  const [data, setData] = useState(drain?.canMoveVolumes ? "move" : drain?.canStopTasks ? "stop" : "keep");
  const isDrain = availability === "drain";
  const choice = (value, text) => html`
    <label class="choice"><input type="radio" name="pace" checked=${isRolling === value} onChange=${() => setRolling(value)} /> ${text}</label>`;
  return html`
    <${PlanDialog} title="${VERB_BY_AVAILABILITY[availability]} ${node.name}" onClose=${onClose}
      change=${{ kind: "availability", id: node.id, availability, isRolling: isDrain && isRolling, data }}>
      ${isDrain && choice(true, "Move the tasks one by one. Each stops when its replacement runs.")}
      ${isDrain && choice(false, "Stop all tasks immediately. Data with a standby moves there.")}
      ${
        isDrain &&
        isRolling &&
        html`<div class="field" role="radiogroup" aria-label="Tasks with data">Tasks with data
          ${Object.entries(DATA_CHOICES).map(
            ([value, text]) => html`
            <label class="choice"><input type="radio" name="data" checked=${data === value} onChange=${() => setData(value)} /> ${text}</label>`,
          )}
        </div>`
      }
    <//>
  `;
}
