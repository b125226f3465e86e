// One node: its state, resources and tasks, and the waiting tasks that it can't run.

import { useState } from "preact/hooks";
import { ago, bytes, compareText, count, cpus, pairs } from "../format.js";
import { healthOfNode } from "../health.js";
import { html, useAnswer, useStream } from "../hooks.js";
import { Facts, MoreLinks, NotFound, ServiceLink, Summary, TaskState } from "../parts/basics.js";
import { NodeDrill } from "../parts/drill.js";
import { PlanDialog } from "../parts/plan.js";
import { Table } from "../parts/table.js";
import { cluster, findNode, isAdmin, isRunning, nameOfTask, reservedOn, tasksOfNode } from "../store.js";

/** @typedef {{nanoCpus: number, memoryBytes: number}} Resources */

const VERB_BY_AVAILABILITY = { drain: "Drain", pause: "Pause", active: "Activate" };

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
    title: "Used CPUs",
    value: (task) => task.usage?.nanoCpus ?? 0,
    cell: ({ usage }) => usage && cpus(usage.nanoCpus),
  },
  {
    title: "Used memory",
    value: (task) => task.usage?.memoryBytes ?? 0,
    cell: ({ usage }) => usage && bytes(usage.memoryBytes),
  },
];

export function NodePage({ name }) {
  const [availability, setAvailability] = useState("");
  const node = findNode(name);
  const tasks = node ? tasksOfNode(node.id) : [];
  const usageByTask = useUsage(
    node?.id,
    tasks
      .filter(isRunning)
      .map((task) => task.id)
      .sort(),
  );
  if (!node) return html`<${NotFound} name=${name} />`;

  const rows = tasks.map((task) => ({ ...task, usage: usageByTask.get(task.id) }));
  const used = (resource) => rows.reduce((sum, row) => sum + (row.usage?.[resource] ?? 0), 0);
  const reserved = reservedOn(node.id);
  return html`
    <div class="heading">
      <h1>${node.name}</h1>
      <${MoreLinks} kind="node" name=${node.name} />
      ${
        isAdmin() &&
        Object.entries(VERB_BY_AVAILABILITY).map(
          ([value, verb]) => html`
        <button disabled=${node.availability === value} onClick=${() => setAvailability(value)}>${verb}</button>`,
        )
      }
    </div>
    <${Summary} health=${healthOfNode(node)} />
    <${Facts} pairs=${[
      ["Role", node.id === cluster.report?.leader ? "manager, leader" : node.role],
      ["Address", node.address],
      ["Runtime", node.runtime],
      ["Labels", pairs(node.labels)],
      ["ID", node.id],
    ]} />
    <section>
      <h2>Resources</h2>
      <div class="columns">
        <${Meters} title="CPUs" format=${cpus} total=${node.nanoCpus} reserved=${reserved.nanoCpus} used=${used("nanoCpus")} />
        <${Meters} title="Memory" format=${bytes} total=${node.memoryBytes} reserved=${reserved.memoryBytes} used=${used("memoryBytes")} />
      </div>
    </section>
    <section>
      <h2>Tasks</h2>
      <${Table} label="Tasks" columns=${COLUMNS} empty="This node has no tasks." rows=${rows.sort((a, b) => compareText(nameOfTask(a), nameOfTask(b)))} />
    </section>
    <${RefusedTasks} node=${node} />
    ${isAdmin() && node.state !== "down" && html`<${NodeDrill} key=${node.id} node=${node} />`}
    ${availability && html`<${AvailabilityDialog} node=${node} availability=${availability} onClose=${() => setAvailability("")} />`}
  `;
}

/** Return what each task uses right now, by task id. The CPU load needs two measurements. */
function useUsage(nodeId, taskIds) {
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

const Meters = ({ title, format, total, reserved, used }) => html`
  <div class="meters">
    <h3>${title}</h3>
    ${Object.entries({ Reserved: reserved, "Used by tasks": used }).map(
      ([label, value]) => html`
      <span>${label}</span>
      <span class="meter"><span style=${{ width: `${Math.min(100, (100 * value) / total || 0)}%` }}></span></span>
      <span>${format(value)} of ${format(total)}</span>`,
    )}
  </div>
`;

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
            ${" "}<span>${count(Number(tasks), "task")}: ${refusals[0]?.reason}</span>
          </li>`,
        )}
      </ul>
    </section>
  `
  );
}

function AvailabilityDialog({ node, availability, onClose }) {
  const [isRolling, setRolling] = useState(true);
  const [stopsStateful, setStopsStateful] = useState(false);
  const isDrain = availability === "drain";
  const choice = (value, text) => html`
    <label class="choice"><input type="radio" name="pace" checked=${isRolling === value} onChange=${() => setRolling(value)} /> ${text}</label>`;
  return html`
    <${PlanDialog} title="${VERB_BY_AVAILABILITY[availability]} ${node.name}" onClose=${onClose}
      change=${{ kind: "availability", id: node.id, availability, isRolling: isDrain && isRolling, stopsStateful }}>
      ${isDrain && choice(true, "Move the tasks one by one. Each stops when its replacement runs.")}
      ${isDrain && choice(false, "Stop all tasks immediately.")}
      ${isDrain && isRolling && html`<label class="choice"><input type="checkbox" checked=${stopsStateful} onChange=${() => setStopsStateful(!stopsStateful)} /> Stop tasks with data until the node is back (--stop-stateful).</label>`}
    <//>
  `;
}
