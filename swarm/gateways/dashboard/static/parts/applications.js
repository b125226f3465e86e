// The list of applications, each with its state and its addresses.

import { addressesOf } from "../applications.js";
import { html } from "../hooks.js";
import { canDeploy, isOwn } from "../store.js";
import { AddressLinks, Badge, Message } from "./basics.js";

/** @param {{applications: import("../applications.js").Application[]}} props */
export function Applications({ applications }) {
  if (!applications.length)
    return html`<p class="quiet">Nothing runs yet. ${canDeploy() && html`<a href="/deploy">Deploy a Compose file.</a>`}</p>`;
  return html`
    <ul class="applications">
      ${applications.map(
        ({ id, name, services, status }) => html`
        <li key=${id}>
          <a class="name" href=${id}>${name}</a>
          <${Badge} level=${status.level}>${status.word}<//>
          <span class="addresses"><${AddressLinks} addresses=${addressesOf(services)} /></span>
          ${isOwn(services[0].id) && html`<a class="to-logs" href="${id}/logs" aria-label="Logs of ${name}">Logs</a>`}
          <span class="quiet state"><${Message} text=${status.text} /></span>
        </li>`,
      )}
    </ul>
  `;
}
