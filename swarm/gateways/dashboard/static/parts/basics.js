// Small components that several pages use.

import { useEffect, useRef } from "preact/hooks";
import { html } from "../hooks.js";
import {
  cluster,
  hasFailed,
  isDesired,
  isDown,
  isTerminal,
  nameOfNode,
  pathOfNode,
  pathOfService,
} from "../store.js";

/** A message of the managers, with its `commands` set as code. @param {{text: string}} props */
export const Message = ({ text }) =>
  text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

/** The sentence with which a page begins. @param {{health: import("../health.js").Health, children: any}} props */
export const Summary = ({ health, children }) => html`
  <div class="summary ${health.level}"><p><${Message} text=${health.text} /></p>${children}</div>
`;

/** A word with a dot in the colour of `level`. */
export const Badge = ({ level, children }) => html`<span class="badge ${level}">${children}</span>`;

/** @param {{task: import("../store.js").Task}} props */
export function TaskState({ task }) {
  if (isTerminal(task)) return html`<${Badge} level=${hasFailed(task) ? "bad" : "ended"}>${task.state}<//>`;
  if (task.nodeId && isDown(task.nodeId)) return html`<${Badge} level="ended">node down<//>`;
  if (!isDesired(task)) return html`<${Badge} level="busy">stopping<//>`;
  return html`<${Badge} level=${task.state === "running" ? "good" : "busy"}>${task.state}<//>`;
}

export const Swatch = ({ hue }) => html`<span class="swatch" style=${{ "--hue": hue }}></span>`;

/** @param {{service: import("../store.js").Service, children: any}} props */
export const ServiceLink = ({ service, children }) => html`
  <a href=${pathOfService(service)}><${Swatch} hue=${service.hue} />${children ?? service.name}</a>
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

/** A list of differences between two specs, as the server's `Difference` has them. */
export const Differences = ({ differences }) => html`
  <ul class="differences">
    ${differences.map(
      ({ Path, Old, New }) => html`
      <li>
        <span class="quiet">${Path}</span>${" "}
        ${Old !== null && html`<del>${Old}</del>`}${Old !== null && New !== null && " → "}${New !== null && html`<ins>${New}</ins>`}
        ${Old === null && New === null && "changed"}
      </li>`,
    )}
  </ul>
`;

export const NotFound = ({ name = "" }) => html`
  <h1>Not found</h1>
  <p>${name ? `"${name}" doesn't exist, or was removed.` : "This page doesn't exist."} <a href="/">Go to the cluster's page.</a></p>
`;
