// The timeline of a service's latest update, with a line for each slot and a bar for each task.

import { timeOfDay } from "../format.js";
import { html } from "../hooks.js";
import { hasFailed, isTerminal, nameOfTask, now, specOfService } from "../store.js";

const SLOTS_SHOWN = 30;
// The timeline of a paused update ends this long after the last slot began to change.
const PAUSED_SPAN_MS = 60_000;
const KINDS = {
  old: "old task",
  starting: "starting",
  monitored: "monitored",
  new: "new task",
  failed: "failed",
};

/** @param {{service: import("../store.js").Service, slots: import("../health.js").Slot[]}} props */
export function Rollout({ service, slots }) {
  const started = service.updateStartedAt;
  const reached = slots.reduce(
    (at, slot) => Math.max(at, slot.tasks.findLast((task) => task.createdAt >= started)?.createdAt ?? 0),
    started,
  );
  const isHalted = service.updateState.endsWith("paused") || service.canary;
  const latest = isHalted ? Math.min(now(), reached + PAUSED_SPAN_MS) : now();
  const margin = Math.max(500, ((service.updateCompletedAt || latest) - started) / 12);
  const from = started - margin,
    to = service.updateCompletedAt ? service.updateCompletedAt + margin : latest;
  const percent = (at) => (100 * (Math.min(Math.max(at, from), to) - from)) / (to - from);
  const lastChange = (slot) => slot.tasks[0].changedAt;
  const shown =
    slots.length > SLOTS_SHOWN
      ? slots.toSorted((a, b) => lastChange(b) - lastChange(a)).slice(0, SLOTS_SHOWN)
      : slots;
  return html`
    <div class="heading">
      <h2>Rollout</h2>
      <ul class="legend">${Object.entries(KINDS).map(([kind, text]) => html`<li><span class="bar ${kind}"></span>${text}</li>`)}</ul>
    </div>
    <div class="rollout">
      ${shown.map((slot) => {
        const bars = slot.tasks
          .toReversed()
          .flatMap((task) => barsOf(task, service))
          .filter((bar) => bar.to >= from && bar.from <= to);
        return html`
          <span key=${slot.key}>${nameOfTask(slot.current)}</span>
          <div role="img" aria-label=${bars.map((bar) => KINDS[bar.kind]).join(", then ") || "no task"}>
            ${bars.map(
              (
                bar,
              ) => html`<span class="bar ${bar.kind}" title="${timeOfDay(bar.from)} ${bar.error || KINDS[bar.kind]}"
              style=${{ left: `${percent(bar.from)}%`, width: `${percent(bar.to) - percent(bar.from)}%` }}></span>`,
            )}
          </div>`;
      })}
      <span></span>
      <p class="axis"><span>${timeOfDay(from)}</span><span>${timeOfDay(to)}</span></p>
    </div>
    ${slots.length > SLOTS_SHOWN && html`<p class="quiet">These are the ${SLOTS_SHOWN} of ${slots.length} replicas that changed last.</p>`}
  `;
}

/** Return the phases of a task's life. @param {import("../store.js").Task} task */
function barsOf(task, service) {
  const ended = isTerminal(task) ? task.changedAt : Infinity;
  const running = task.runningAt || ended;
  const monitored = Math.min(ended, running + specOfService(service).monitorMs);
  const bars =
    task.createdAt < service.updateStartedAt
      ? [{ kind: "old", from: task.createdAt, to: ended }]
      : [
          { kind: "starting", from: task.createdAt, to: running },
          { kind: "monitored", from: running, to: monitored },
          { kind: "new", from: monitored, to: ended },
        ];
  const failure = hasFailed(task) ? [{ kind: "failed", from: ended, to: ended, error: task.error }] : [];
  return [...bars.filter((bar) => bar.to > bar.from).map((bar) => ({ ...bar, error: "" })), ...failure];
}
