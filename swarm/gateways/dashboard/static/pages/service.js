// One service: its state, actions, slots, usage, rollout, logs and history.

import { useState } from "preact/hooks";
import { addressesOf } from "../applications.js";
import { healthOfService } from "../health.js";
import { html, navigate, useAnswer } from "../hooks.js";
import { AddressLinks, Facts, Message, MoreLinks, NotFound, Summary, useLastLines } from "../parts/basics.js";
import { Canaries } from "../parts/canaries.js";
import { Revisions } from "../parts/history.js";
import { Job } from "../parts/job.js";
import { Logs } from "../parts/logs.js";
import { ChangeButton, PlanDialog } from "../parts/plan.js";
import { Rollout } from "../parts/rollout.js";
import { Refusals, Slots } from "../parts/slots.js";
import { Terminal } from "../parts/terminal.js";
import { UsageCharts } from "../parts/usage.js";
import {
  canChange,
  cluster,
  findService,
  isOwn,
  pathOfService,
  pathOfStack,
  specOfService,
} from "../store.js";
import { VolumesOf } from "./volumes.js";

/** @typedef {import("../store.js").Task} Task */

export function ServicePage({ name }) {
  const [loggedTask, setLoggedTask] = useState(/** @type {Task | null} */ (null));
  const [terminalTask, setTerminalTask] = useState(/** @type {Task | null} */ (null));
  const service = findService(name);
  if (!service) return html`<${NotFound} name=${name} />`;

  const spec = specOfService(service),
    health = healthOfService(service),
    addresses = addressesOf([service]);
  const showLogs = (task) => (setLoggedTask(task), document.getElementById("logs")?.focus());
  return html`
    <div class="heading">
      <h1>${service.name}</h1>
      ${isOwn(service.id) && html`<a href="${pathOfService(service)}/logs">Logs</a>`}
      <${MoreLinks} kind="service" name=${service.name} />
      ${canChange(service.id) && html`<${Buttons} service=${service} />`}
    </div>
    <${Summary} health=${health}>
      ${health.remark && html`<p class="detail"><${Message} text=${health.remark} /></p>`}
      <${Reasons} service=${service} failure=${health.failure} />
    <//>
    <${Canaries} services=${[service]} />
    <${Facts} pairs=${[
      ["Image", spec.image],
      ["Mode", spec.mode],
      [
        "Tasks",
        `${health.running - health.unknown} of ${health.desired}${health.unknown ? `, and ${health.unknown} unknown` : ""}`,
      ],
      [
        "Addresses",
        addresses.length > 0 && html`<${AddressLinks} addresses=${addresses} most=${Infinity} />`,
      ],
      ["Stack", spec.stack && html`<a href=${pathOfStack(spec.stack)}>${spec.stack}</a>`],
      ["Revision", service.revision],
    ]} />
    <section>
      <h2>Replicas</h2>
      <${Slots} slots=${health.slots} onLogs=${showLogs} onTerminal=${setTerminalTask} />
    </section>
    ${terminalTask && html`<section><${Terminal} key=${terminalTask.id} task=${terminalTask} onClose=${() => setTerminalTask(null)} /></section>`}
    ${service.job && html`<section><h2>Runs</h2><${Job} service=${service} /></section>`}
    <section><h2>Usage</h2><${UsageCharts} services=${[service.id]} /></section>
    ${service.updateStartedAt > 0 && html`<section><${Rollout} service=${service} slots=${health.slots} /></section>`}
    ${isOwn(service.id) && html`<section><${Logs} services=${[service]} task=${cluster.tasks.get(loggedTask?.id ?? "")} onShowAll=${() => showLogs(null)} /></section>`}
    ${spec.writesData && html`<${VolumesOf} services=${[service]} />`}
    ${
      isOwn(service.id)
        ? html`<section><${Revisions} service=${service} /></section>`
        : html`<p class="quiet">Only admins and the users of its stack see this service's errors, logs and history.</p>`
    }
  `;
}

function Buttons({ service }) {
  const [asked, setAsked] = useState("");
  const { id, name, previousRevision: revision } = service;
  return html`
    <div class="buttons">
      ${specOfService(service).mode.startsWith("replicated") && html`<button onClick=${() => setAsked("scale")}>Scale</button>`}
      <button onClick=${() => setAsked("image")}>New image</button>
      <${ChangeButton} title="Restart ${name}" change=${{ kind: "restart", id }}>Restart<//>
      <${ChangeButton} disabled=${!revision || revision === service.revision} title="Go back to revision ${revision} of ${name}"
        change=${{ kind: "rollback", id, revision }}>Go back<//>
      <${ChangeButton} title="Remove ${name}" change=${{ kind: "remove", id }} onDone=${() => navigate("/services")}>Remove<//>
    </div>
    ${asked && html`<${InputDialog} service=${service} kind=${asked} onClose=${() => setAsked("")} />`}
  `;
}

/** The details under the first sentence: a failed task's last log line, why tasks wait, or warnings. */
function Reasons({ service, failure }) {
  const [lastLine] = useLastLines(isOwn(service.id) && failure?.id, 1);
  const needsExplanation = service.pending || service.isHeld || specOfService(service).writesData;
  const explanation = useAnswer(
    "Explain",
    needsExplanation && isOwn(service.id) ? { service: service.id } : null,
    `${service.revision} ${service.pending} ${service.autoscaling}`,
  );
  return html`
    ${lastLine && html`<p class="detail">The last line of its log is <code>${lastLine}</code></p>`}
    ${service.autoscaling && !explanation?.note && html`<p class="detail"><${Message} text=${service.autoscaling} /></p>`}
    ${explanation?.note && html`<p class="detail"><${Message} text=${explanation.note} /></p>`}
    ${explanation?.waitsFor.length > 0 && html`<p class="detail">It waits for ${explanation.waitsFor.join(" and ")}.</p>`}
    ${explanation?.waiting.slice(0, 3).map((group) => html`<div class="detail"><${Refusals} refusals=${group.refusals} />${group.advice && group.advice !== service.pendingAdvice && html`<${Message} text=${group.advice} />`}</div>`)}
  `;
}

function InputDialog({ service, kind, onClose }) {
  const spec = specOfService(service);
  const replicas = service.scaledReplicas || spec.replicas;
  const [text, setText] = useState(kind === "scale" ? String(replicas) : spec.image);
  const field = (label, attributes) => html`
    <label class="field">${label}<input required value=${text} onFocus=${(event) => event.target.select()}
      onInput=${(event) => setText(event.target.value)} ...${attributes} /></label>`;
  const change = { kind, id: service.id };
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
  }[kind];
  return html`<${PlanDialog} ...${props} onClose=${onClose} />`;
}
