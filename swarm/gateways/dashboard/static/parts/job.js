// A scheduled job: when it runs next, and how its latest runs went.

import { dateAndTime, duration } from "../format.js";
import { html } from "../hooks.js";
import { canChange, hasFailed, isOwn, now, pathOfService, tasksOfService } from "../store.js";
import { Badge, ServiceLink } from "./basics.js";
import { ChangeButton } from "./plan.js";
import { Table } from "./table.js";

/** @typedef {import("../store.js").Run} Run */

const RUNS_SHOWN = 5;
const LEVEL_BY_STATE = { running: "busy", succeeded: "good", failed: "bad", stopped: "ended" };

const COLUMNS = [
  { title: "Run", width: "8%", cell: (run) => `Run ${run.number}` },
  {
    title: "Result",
    width: "14%",
    cell: ({ state }) => html`<${Badge} level=${LEVEL_BY_STATE[state]}>${state}<//>`,
  },
  { title: "Started", width: "20%", cell: (run) => dateAndTime(run.startedAt) },
  { title: "Took", width: "10%", cell: (run) => duration((run.endedAt || now()) - run.startedAt) },
  { title: "Reason", cell: (run) => run.reason },
];

/** @param {{service: import("../store.js").Service & {job: import("../store.js").Job}}} props */
export function Job({ service }) {
  const { expression, timezone, nextAt } = service.job;
  return html`
    <div class="heading">
      <p class="job">
        <${ServiceLink} service=${service} />${" "}
        ${expression ? html`has the schedule <code>${expression}</code> in ${timezone || "UTC"}.` : "runs only when you start it."}
        ${nextAt > 0 && ` Its next run is in ${duration(nextAt - now())}, at ${dateAndTime(nextAt)} your time.`}
      </p>
      ${isOwn(service.id) && html`<a href="${pathOfService(service)}/logs" aria-label="Logs of ${service.name}">Logs</a>`}
      ${
        canChange(service.id) &&
        html`<${ChangeButton} disabled=${!service.isIdle} title="Run ${service.name}" change=${{ kind: "run", id: service.id }}>Run now<//>`
      }
    </div>
    <${Table} label="Runs of ${service.name}" columns=${COLUMNS} rows=${listRuns(service)} empty="It hasn't run yet." />
  `;
}

/** Return the runs, newest first. The managers record only the latest, and the tasks tell of older ones. */
function listRuns(service) {
  /** @type {Map<number, Run>} */
  const runByNumber = new Map(service.job.runs.map((run) => [run.number, run]));
  const byAge = tasksOfService(service.id).sort((a, b) => a.createdAt - b.createdAt);
  for (const [number, tasks] of Map.groupBy(byAge, (task) => task.run)) {
    if (!number || runByNumber.has(number)) continue;
    const lastAttempts = [...new Map(tasks.map((task) => [task.slot || task.nodeId, task])).values()];
    const failed = lastAttempts.find(hasFailed);
    const isComplete = lastAttempts.every((task) => task.state === "complete");
    runByNumber.set(number, {
      number,
      state: failed ? "failed" : isComplete ? "succeeded" : "stopped",
      startedAt: tasks[0].createdAt,
      endedAt: Math.max(...tasks.map((task) => task.changedAt)),
      reason: failed?.error ?? "",
    });
  }
  const runs = [...runByNumber.values()].sort((a, b) => b.number - a.number);
  return runs.slice(0, RUNS_SHOWN).map((run) => ({ ...run, id: run.number }));
}
