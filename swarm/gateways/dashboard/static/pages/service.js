// One service: its state, actions, slots, rollout, logs and history.

import { useState } from "preact/hooks";
import { healthOfService } from "../health.js";
import { html, navigate, useAnswer } from "../hooks.js";
import { removeColours } from "../parts/ansi.js";
import { Facts, MoreLinks, NotFound, Summary, Swatch } from "../parts/basics.js";
import { History } from "../parts/history.js";
import { Logs } from "../parts/logs.js";
import { PlanDialog } from "../parts/plan.js";
import { Rollout } from "../parts/rollout.js";
import { Refusals, Slots } from "../parts/slots.js";
import { Terminal } from "../parts/terminal.js";
import { canChange, cluster, findService, isOwn, specOfService } from "../store.js";

/** @typedef {import("../store.js").Task} Task */

export function ServicePage({ name }) {
  const [action, setAction] = useState(/** @type {{kind: string, revision?: number} | null} */ (null));
  const [loggedTask, setLoggedTask] = useState(/** @type {Task | null} */ (null));
  const [terminalTask, setTerminalTask] = useState(/** @type {Task | null} */ (null));
  const service = findService(name);
  if (!service) return html`<${NotFound} name=${name} />`;

  const spec = specOfService(service),
    health = healthOfService(service);
  const showLogs = (task) => (setLoggedTask(task), document.getElementById("logs")?.focus());
  return html`
    <div class="heading">
      <h1><${Swatch} hue=${service.hue} />${service.name}</h1>
      <${MoreLinks} kind="service" name=${service.name} />
      ${canChange(service.id) && html`<${Buttons} service=${service} onChoose=${setAction} />`}
    </div>
    <${Summary} health=${health}><${Reasons} service=${service} failure=${health.failure} /><//>
    <${Facts} pairs=${[
      ["Image", spec.image],
      ["Mode", spec.mode],
      ["Tasks", `${health.running} of ${health.desired}`],
      ["Ports", service.ports.join(", ")],
      ["Stack", spec.stack],
      ["Revision", service.revision],
    ]} />
    <section>
      <h2>Slots</h2>
      <${Slots} slots=${health.slots} onLogs=${showLogs} onTerminal=${setTerminalTask} />
    </section>
    ${terminalTask && html`<section><${Terminal} key=${terminalTask.id} task=${terminalTask} onClose=${() => setTerminalTask(null)} /></section>`}
    ${service.updateStartedAt > 0 && html`<section><${Rollout} service=${service} slots=${health.slots} /></section>`}
    ${isOwn(service.id) && html`<section><${Logs} service=${service} task=${cluster.tasks.get(loggedTask?.id ?? "")} onShowAll=${() => showLogs(null)} /></section>`}
    ${
      isOwn(service.id)
        ? html`<section>
            <h2>History</h2>
            <${History} service=${service} onGoBack=${(revision) => setAction({ kind: "rollback", revision })} />
          </section>`
        : html`<p class="quiet">Only admins and the users of its stack see this service's errors, logs and history.</p>`
    }
    ${action && html`<${ActionDialog} service=${service} action=${action} onClose=${() => setAction(null)} />`}
  `;
}

function Buttons({ service, onChoose }) {
  const canGoBack = service.previousRevision > 0 && service.previousRevision !== service.revision;
  return html`
    ${specOfService(service).mode.startsWith("replicated") && html`<button onClick=${() => onChoose({ kind: "scale" })}>Scale</button>`}
    <button onClick=${() => onChoose({ kind: "image" })}>New image</button>
    <button onClick=${() => onChoose({ kind: "restart" })}>Restart</button>
    <button disabled=${!canGoBack} onClick=${() => onChoose({ kind: "rollback", revision: service.previousRevision })}>Go back</button>
    <button class="danger" onClick=${() => onChoose({ kind: "remove" })}>Remove</button>
  `;
}

/** The details under the first sentence: a failed task's last log line, why tasks wait, or warnings. */
function Reasons({ service, failure }) {
  const logRequest = { references: [failure?.id], options: { tail: 1, stdout: true, stderr: true } };
  const lastLine = useAnswer("ServiceLogs", failure && isOwn(service.id) ? logRequest : null)?.lines.at(
    -1,
  )?.[2];
  const needsExplanation = service.pending || service.isHeld || specOfService(service).writesData;
  const explanation = useAnswer(
    "Explain",
    needsExplanation && isOwn(service.id) ? { service: service.id } : null,
    `${service.revision} ${service.pending} ${service.autoscaling}`,
  );
  return html`
    ${lastLine && html`<p class="detail">The last line of its log is <code>${removeColours(lastLine).slice(0, 300)}</code></p>`}
    ${service.autoscaling && !explanation?.note && html`<p class="detail">${service.autoscaling}</p>`}
    ${explanation?.note && html`<p class="detail">${explanation.note}</p>`}
    ${explanation?.waitsFor.length > 0 && html`<p class="detail">It waits for ${explanation.waitsFor.join(" and ")}.</p>`}
    ${explanation?.waiting.slice(0, 3).map((group) => html`<div class="detail"><${Refusals} refusals=${group.refusals} />${group.advice}</div>`)}
  `;
}

function ActionDialog({ service, action, onClose }) {
  const spec = specOfService(service);
  const replicas = service.scaledReplicas || spec.replicas;
  const [text, setText] = useState(action.kind === "scale" ? String(replicas) : spec.image);
  const field = (label, attributes) => html`
    <label class="field">${label}<input required value=${text} onFocus=${(event) => event.target.select()}
      onInput=${(event) => setText(event.target.value)} ...${attributes} /></label>`;
  const change = { ...action, id: service.id };
  const props = {
    scale: {
      title: `Scale ${service.name}`,
      change: /^\d{1,9}$/.test(text) ? { ...change, replicas: Number(text) } : null,
      children: field("Replicas", { type: "number", min: 0 }),
    },
    image: {
      title: `Deploy a new image for ${service.name}`,
      change: text.trim() ? { ...change, image: text.trim() } : null,
      children: field("Image", { spellcheck: false }),
    },
    restart: { title: `Restart ${service.name}`, change },
    rollback: { title: `Go back to revision ${action.revision} of ${service.name}`, change },
    remove: { title: `Remove ${service.name}`, change, onDone: () => navigate("/services") },
  }[action.kind];
  return html`<${PlanDialog} ...${props} onClose=${onClose} />`;
}
