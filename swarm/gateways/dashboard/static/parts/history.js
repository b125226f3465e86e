// A service's revisions and a stack's releases, with who changed what, and when.

import { useRef } from "preact/hooks";
import { useState } from "preact/hooks";
import { ago, sentence } from "../format.js";
import { healthOfService } from "../health.js";
import { html, POLL_MS, useAnswer } from "../hooks.js";
import { canChange, canChangeStack } from "../store.js";
import { Badge, Differences, DigestsChoice } from "./basics.js";
import { ChangeButton } from "./plan.js";

const LEVEL_BY_RESULT = { succeeded: "good", failed: "bad", "in progress": "busy", unfinished: "ended" };

/** @param {{service: import("../store.js").Service}} props */
export function Revisions({ service }) {
  const revisions = useAnswer("History", { reference: service.id }, service.revision)?.revisions ?? [];
  const entries = revisions.map(({ revision, createdAt, author, differences }) => ({
    title: `Revision ${revision}`,
    origin: `${revision === 1 ? "created" : "changed"} ${ago(createdAt)} by ${author}`,
    isCurrent: revision === service.revision,
    changes: [{ differences }],
    button:
      canChange(service.id) &&
      html`<${ChangeButton} class="small" title="Go back to revision ${revision} of ${service.name}"
        change=${{ kind: "rollback", id: service.id, revision }}>Go back to this one<//>`,
  }));
  return html`<${History} title="History" entries=${entries} />`;
}

/** @param {{stack: string, services: import("../store.js").Service[]}} props */
export function Releases({ stack, services }) {
  // The newest release is judged by its services' state, so each change of that state can change it.
  const state = services
    .map((one) => `${one.revision} ${one.updateState} ${healthOfService(one).text}`)
    .join();
  // A trial ends without such a change, so a release in progress is also read regularly.
  const isOpen = useRef(false);
  const round = isOpen.current ? Math.floor(Date.now() / POLL_MS) : 0;
  const releases = useAnswer("Releases", { stack }, `${state} ${round}`)?.releases;
  isOpen.current = releases?.[0]?.result === "in progress";
  const entries = (releases ?? []).map(
    ({ number, createdAt, author, result, reason, rollbackTo, changes }, index) => ({
      title: `Release ${number}`,
      badge: html`<${Badge} level=${LEVEL_BY_RESULT[result]}>${result}<//>`,
      origin: `${rollbackTo ? `a rollback to release ${rollbackTo}, made` : "deployed"} ${ago(createdAt)} by ${author}`,
      reason,
      isCurrent: index === 0,
      changes,
      button:
        canChangeStack(stack) &&
        html`<${ChangeButton} class="small" title="Roll back to release ${number} of ${stack}"
        change=${{ kind: "rollbackStack", stack, release: number }}>Roll back to this one<//>`,
    }),
  );
  return html`
    <${History} title="Releases" entries=${entries} />
    ${releases?.length === 0 && html`<p class="quiet">This stack has no releases, because Docker's own client doesn't record them.</p>`}
  `;
}

function History({ title, entries }) {
  const [showsDigests, setShowsDigests] = useState(false);
  return html`
    <div class="heading"><h2>${title}</h2><${DigestsChoice} checked=${showsDigests} onChange=${setShowsDigests} /></div>
    <ol class="history" aria-label=${title} hidden=${!entries.length}>
      ${entries.map(
        ({ title, badge, origin, reason, isCurrent, changes, button }) => html`
        <li key=${title}>
          <div>
            <span><strong>${title}</strong> ${badge} <span class="quiet">${origin}</span></span>
            ${isCurrent ? html`<strong>current</strong>` : button}
          </div>
          ${reason && html`<p>Reason: ${sentence(reason)}</p>`}
          ${changes.map(({ name, action, differences }) =>
            differences.length
              ? html`<${Differences} subject=${name} differences=${differences} showsDigests=${showsDigests} />`
              : name && html`<p class="differences">${name} <span class="quiet">${action}d</span></p>`,
          )}
        </li>`,
      )}
    </ol>
  `;
}
