// Small components that several pages use.

import { useEffect, useRef, useState } from "preact/hooks";
import { compareText, removeDigests } from "../format.js";
import { stateOfTask } from "../health.js";
import { html, useStream } from "../hooks.js";
import { cluster, nameOfNode, nameOfTask, pathOfNode, pathOfService } from "../store.js";
import { interpretCodes, textOf } from "./ansi.js";

const PROBLEMS_SHOWN = 4;
const LOG_LINES_SHOWN = 5;
const LOG_LINE_LENGTH_MAX = 300;
const USERS_SHOWN = 20;

/** A message of the managers, with its `commands` set as code. @param {{text?: string}} props */
export const Message = ({ text = "" }) =>
  text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

/** The sentence with which a page begins. @param {{health: import("../health.js").Health, children: any}} props */
export const Summary = ({ health, children }) => html`
  <div class="summary ${health.level}"><p><${Message} text=${health.text} /></p>${children}</div>
`;

/** A word with a dot in the colour of `level`. */
export const Badge = ({ level, children }) => html`<span class="badge ${level}">${children}</span>`;

/** @param {{task: import("../store.js").Task}} props */
export function TaskState({ task }) {
  const [level, word] = stateOfTask(task);
  return html`<${Badge} level=${level}>${word}<//>`;
}

/** Warnings and errors. Empty texts are left out. @param {{texts: (string | undefined)[]}} props */
export const Notices = ({ texts }) =>
  texts.map((text) => text && html`<p class="notice"><${Message} text=${text} /></p>`);

/**
 * The managers' problems, each with a link to its subject. A problem whose cause is among them is
 * left out, because the cause mentions it.
 * @param {{problems: import("../store.js").Problem[], showsLogs?: boolean}} props
 */
export function Problems({ problems: all, showsLogs }) {
  const ids = new Set(all.map((one) => one.id));
  const problems = all.filter((one) => !ids.has(one.causeId));
  const list = (some) =>
    html`<ul class="problems">${some.map((one) => html`<${Problem} key=${one.id} ...${one} showsLog=${showsLogs} />`)}</ul>`;
  const others = problems.slice(PROBLEMS_SHOWN);
  return html`
    ${list(problems.slice(0, PROBLEMS_SHOWN))}
    ${others.length > 0 && html`<details><summary>${others.length} more</summary>${list(others)}</details>`}
  `;
}

const Problem = ({ subjectId, taskId, changedTaskIds = [], text, isWarning, showsLog }) => html`
  <li class="summary ${isWarning ? "busy" : "bad"}">
    ${cluster.services.has(subjectId) && html`<${ServiceLink} service=${cluster.services.get(subjectId)} />`}
    ${cluster.nodes.has(subjectId) && html`<${NodeLink} id=${subjectId} />`}
    ${" "}<span><${Message} text=${text} /></span>
    ${showsLog && taskId && html`<${LastLines} taskId=${taskId} />`}
    ${showsLog && changedTaskIds.map((id) => html`<${ChangedTask} key=${id} task=${cluster.tasks.get(id)} />`)}
  </li>
`;

/** Return the last lines of a task's log as plain text. Without a task, there are none. */
export function useLastLines(taskId, tail) {
  const [lines, setLines] = useState(/** @type {[string, number, string][]} */ ([]));
  const [texts, setTexts] = useState(/** @type {string[]} */ ([]));
  const request = taskId ? { references: [taskId], options: { tail, stdout: true, stderr: true } } : null;
  const append = (answer) => setLines((old) => [...old, ...(answer.lines ?? [])].slice(-tail));
  useStream("ServiceLogs", request, append, () => setLines([]));
  useEffect(() => {
    let isWanted = true;
    const shorten = (pieces) => textOf(pieces).trimEnd().slice(0, LOG_LINE_LENGTH_MAX);
    Promise.all(lines.map(([, , text]) => interpretCodes(text))).then(
      (all) => isWanted && setTexts(all.map(shorten)),
    );
    return () => void (isWanted = false);
  }, [lines]);
  return taskId ? texts : [];
}

const ChangedTask = ({ task }) =>
  task && html`<p class="detail">${nameOfTask(task)} has changed.</p><${LastLines} taskId=${task.id} />`;

/** The end of a task's log, if the task has one. @param {{taskId: string}} props */
export function LastLines({ taskId }) {
  const texts = useLastLines(taskId, LOG_LINES_SHOWN);
  return (
    texts.length > 0 &&
    html`<pre class="last-lines" aria-label="The last lines of its log">${texts.join("\n")}</pre>`
  );
}

/** @param {{addresses: import("../applications.js").Address[], most?: number}} props */
export const AddressLinks = ({ addresses, most = 2 }) => [
  ...addresses
    .slice(0, most)
    .map(({ text, url }) =>
      url
        ? html`<a class="address" href=${url} target="_blank">${text}</a>`
        : html`<span class="address">${text}</span>`,
    ),
  addresses.length > most && html`<span class="quiet">and ${addresses.length - most} more</span>`,
];

/** Links to the services that use an object. Unless `isComplete`, other stacks' services may be hidden. */
export function UsedBy({ services, isComplete = true }) {
  if (!services.length) return html`<span class="quiet">${isComplete ? "no service" : "hidden"}</span>`;
  const shown = services.toSorted((a, b) => compareText(a.name, b.name)).slice(0, USERS_SHOWN);
  return [
    ...shown.map((service, index) => [index > 0 && ", ", html`<${ServiceLink} service=${service} />`]),
    services.length > USERS_SHOWN && ` and ${services.length - USERS_SHOWN} more`,
  ];
}

/** @param {{service: import("../store.js").Service, children: any}} props */
export const ServiceLink = ({ service, children }) => html`
  <a href=${pathOfService(service)}>${children ?? service.name}</a>
`;

export function NodeLink({ id }) {
  const node = cluster.nodes.get(id);
  return node
    ? html`<a href=${pathOfNode(node)}>${node.name}</a>`
    : html`<span class="quiet">${nameOfNode(id) || "none"}</span>`;
}

/** Links to the events and graphs of one service or node. `kind` is "service" or "node". */
export const MoreLinks = ({ kind, name }) => html`
  <a href="/events?${kind}=${encodeURIComponent(name)}">Events</a>
  ${
    cluster.visitor.grafana &&
    html`<a href="${cluster.visitor.grafana}/d/swarm?var-${kind}=${encodeURIComponent(name)}" target="_blank">Graphs</a>`
  }
`;

/** A row of labelled values. Pairs without a value are left out. @param {{pairs: [string, any][]}} props */
export const Facts = ({ pairs }) => html`
  <dl class="facts">${pairs.map(([label, value]) => value && html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>
`;

export const Filter = ({ label, value, onInput }) => html`
  <input type="search" aria-label=${label} placeholder=${label} value=${value} onInput=${(event) => onInput(event.target.value)} />
`;

/** A modal dialog, which is open for as long as it is rendered. */
export function Dialog({ title, onClose, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useEffect(() => {
    const opener = /** @type {HTMLElement} */ (document.activeElement);
    dialog.current?.showModal();
    return () => void setTimeout(() => opener.focus({ preventScroll: true }));
  }, []);
  return html`<dialog ref=${dialog} aria-label=${title} onClose=${onClose}><h2>${title}</h2>${children}</dialog>`;
}

export const DigestsChoice = ({ checked, onChange }) =>
  html`<label><input type="checkbox" checked=${checked} onChange=${() => onChange(!checked)} /> Show digests</label>`;

/** The differences between two specs, as the server's `Difference` has them. `subject` names the spec. */
export const Differences = ({ subject, differences, showsDigests }) => html`
  <ul class="differences">
    ${(showsDigests ? differences : hideDigests(differences)).map(
      ({ Name, Old, New }) => html`
      <li>
        ${subject} <span class="quiet">${Name}</span>${" "}
        ${Old !== null && html`<del>${Old}</del>`}${Old !== null && New !== null && " → "}${New !== null && html`<ins>${New}</ins>`}
        ${Old === null && New === null && "changed"}
      </li>`,
    )}
  </ul>
`;

function hideDigests(differences) {
  return differences.map((difference) => {
    if (!difference.Path.endsWith(".Image")) return difference;
    const [Old, New] = [difference.Old, difference.New].map((image) => image && removeDigests(image));
    return Old === New
      ? { ...difference, Old: null, New: `another build of ${New}` }
      : { ...difference, Old, New };
  });
}

export const Loading = () => html`<p class="quiet">Loading…</p>`;

export const NotFound = ({ name = "" }) => html`
  <h1>Not found</h1>
  <p>${name ? `"${name}" doesn't exist, or was removed.` : "This page doesn't exist."} <a href="/">Go to the overview.</a></p>
`;
