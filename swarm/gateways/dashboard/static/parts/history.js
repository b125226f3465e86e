// A service's revisions and a stack's releases, with who changed what, and when.

import { useRef, useState } from "preact/hooks";
import { ago, count, listWords, sentence } from "../format.js";
import { healthOfService } from "../health.js";
import { html, POLL_MS, useAnswerOrError } from "../hooks.js";
import { canChange, canChangeStack } from "../store.js";
import { Badge, Differences, DigestsChoice, Loading, Message, Notices } from "./basics.js";
import { ChangeButton } from "./plan.js";

// A rollback seldom goes further back.
const ENTRIES_SHOWN = 3;
const NAMES_SHOWN = 3;
const LEVEL_BY_RESULT = { succeeded: "good", failed: "bad", "in progress": "busy", unfinished: "ended" };

/** @param {{service: import("../store.js").Service}} props */
export function Revisions({ service }) {
  const [answer, error] = useAnswerOrError("History", { reference: service.id }, service.revision);
  const entries = answer?.revisions?.map(({ revision, createdAt, author, differences }) => ({
    title: `Revision ${revision}`,
    origin: `${revision === 1 ? "created" : "changed"} ${ago(createdAt)} by ${author}`,
    role: revision === service.revision && "current",
    gist: differences.length > 0 && count(differences.length, "change"),
    changes: [{ differences }],
    button:
      revision !== service.revision &&
      canChange(service.id) &&
      html`<${ChangeButton} class="small" title="Go back to revision ${revision} of ${service.name}"
        change=${{ kind: "rollback", id: service.id, revision }}>Go back to this one<//>`,
  }));
  return html`<${History} title="History" entries=${entries} error=${error} />`;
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
  const [answer, error] = useAnswerOrError("Releases", { stack }, `${state} ${round}`);
  const releases = answer?.releases;
  isOpen.current = releases?.[0]?.result === "in progress";
  const entries = releases?.map((release, index) => {
    const { number, createdAt, author, result, reason, commit, role, isServing, changes } = release;
    return {
      title: `Release ${number}`,
      commit,
      badge: html`<${Badge} level=${LEVEL_BY_RESULT[result]}>${result}<//>`,
      origin: `${describeOrigin(release)} ${ago(createdAt)} by ${author}`,
      reason,
      role: isServing && role,
      gist: summarizeChanges(changes),
      changes,
      button:
        (index > 0 || release.hasLaterChanges) &&
        canChangeStack(stack) &&
        html`<${Rollbacks} stack=${stack} ...${release} />`,
    };
  });
  return html`
    <${History} title="Releases" entries=${entries} error=${error} />
    ${releases?.length === 0 && html`<p class="quiet">This stack has no releases, because Docker's own client doesn't record them.</p>`}
  `;
}

const describeOrigin = ({ rollbackTo, withData }) =>
  rollbackTo ? `a rollback to release ${rollbackTo}${withData ? " with its data" : ""}, made` : "deployed";

function Rollbacks({ stack, number, hasSnapshot }) {
  const title = `Roll back to release ${number} of ${stack}`;
  const change = { kind: "rollbackStack", stack, release: number };
  return html`
    <${ChangeButton} class="small" title=${title} change=${change}>Roll back to this one<//>${" "}
    ${hasSnapshot && html`<${ChangeButton} class="small" title="${title}, with its data" change=${{ ...change, withData: true }}>Roll back with data<//>`}
  `;
}

/** Return a text such as "shop_web and shop_db updated, shop_cache removed". */
function summarizeChanges(changes) {
  const clauses = [...Map.groupBy(changes, (one) => one.action)].map(([action, group]) => {
    const names = group.map((one) => one.name);
    return `${listWords(names, NAMES_SHOWN)} ${action}d`;
  });
  return clauses.join(", ");
}

/** `entries` is undefined while they are loading. */
function History({ title, entries, error }) {
  const [showsAll, setShowsAll] = useState(false);
  const [showsDigests, setShowsDigests] = useState(false);
  if (!entries)
    return html`<h2>${title}</h2>${error ? html`<${Notices} texts=${[error]} />` : html`<${Loading} />`}`;
  const older = entries.length - ENTRIES_SHOWN;
  return html`
    <div class="heading"><h2>${title}</h2><${DigestsChoice} checked=${showsDigests} onChange=${setShowsDigests} /></div>
    <ol class="history" aria-label=${title} hidden=${!entries.length}>
      ${(showsAll ? entries : entries.slice(0, ENTRIES_SHOWN)).map(
        ({ title, badge, origin, commit, reason, role, gist, changes, button }) => html`
        <li key=${title}>
          <div>
            <span><strong>${title}</strong> ${badge} <span class="quiet">${origin}</span></span>
            <span class="role">${role && html`<strong>${role}</strong>`} ${button}</span>
          </div>
          ${commit && html`<p><code>${commit}</code></p>`}
          ${reason && html`<p>Reason: <${Message} text=${sentence(reason)} /></p>`}
          <details hidden=${!gist}>
            <summary>${gist}</summary>
            ${changes.map(({ name, action, differences }) =>
              differences.length
                ? html`<${Differences} subject=${name} differences=${differences} showsDigests=${showsDigests} />`
                : name && html`<p class="differences">${name} <span class="quiet">${action}d</span></p>`,
            )}
          </details>
        </li>`,
      )}
    </ol>
    ${older > 0 && html`<button class="link" aria-expanded=${showsAll} onClick=${() => setShowsAll(!showsAll)}>${showsAll ? "Hide" : "Show"} ${older} older</button>`}
  `;
}
