// A service's revisions, with who changed what, and when.

import { ago } from "../format.js";
import { html, useAnswer } from "../hooks.js";
import { canChange } from "../store.js";
import { Badge, Differences } from "./basics.js";

/** @param {{service: import("../store.js").Service, onGoBack(revision: number): void}} props */
export function History({ service, onGoBack }) {
  const revisions = useAnswer("History", { reference: service.id }, service.revision)?.revisions ?? [];
  return html`
    <ol class="history">
      ${revisions.map(
        ({ revision, createdAt, author, differences }) => html`
        <li key=${revision}>
          <div>
            <span><strong>Revision ${revision}</strong> <span class="quiet">${revision === 1 ? "created" : "changed"} ${ago(createdAt)} by ${author}</span></span>
            ${
              revision === service.revision
                ? html`<${Badge} level="good">current<//>`
                : canChange(service.id) &&
                  html`<button class="small" onClick=${() => onGoBack(revision)}>Go back to this one</button>`
            }
          </div>
          ${differences.length > 0 && html`<${Differences} differences=${differences} />`}
        </li>`,
      )}
    </ol>
  `;
}
