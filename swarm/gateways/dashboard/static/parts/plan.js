// The dialog that every change goes through. It shows the plan, and applies it on "Do it".

import { useEffect, useRef, useState } from "preact/hooks";
import { count, sentence } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { ask } from "../socket.js";
import { Dialog, Differences, Message, Notices } from "./basics.js";

// A plan is requested when the user has stopped typing for this long.
const TYPING_PAUSE_MS = 300;
const TASKS_SHOWN = 12;
const LEVEL_BY_STATE = { succeeded: "good", failed: "bad", unfinished: "ended" };

// The outcome outlives the page that has made the change, so `LastOutcome` keeps it.
let showOutcome = (/** @type {object | undefined} */ _outcome) => {};

/** A button that opens the plan of a change. Its other attributes go to the button. */
export function ChangeButton({ title, change, onDone, children, ...attributes }) {
  // The change is kept as it was at the click, even if the button means another one by now.
  const [asked, setAsked] = useState(/** @type {object | null} */ (null));
  return html`
    <button ...${attributes} onClick=${() => setAsked({ title, change })}>${children}</button>
    ${asked && html`<${PlanDialog} ...${asked} onClose=${() => setAsked(null)} onDone=${() => (setAsked(null), onDone?.())} />`}
  `;
}

/**
 * `change` is what swarm/gateways/dashboard/changes.py expects, or null while the inputs in `children` are incomplete.
 * @param {{title: string, change: object | null, onClose(): void, onDone?(): void, children: any}} props
 */
export function PlanDialog({ title, change, onClose, onDone = onClose, children }) {
  const [refusal, setRefusal] = useState({ text: "" });
  const [isApplying, setApplying] = useState(false);
  const [showsValues, setShowsValues] = useState(false);
  const { plan, error } = usePlan(change && { ...change, showsValues }, refusal);
  const canApply = plan?.Changes && !isApplying;
  const apply = async (event) => {
    event.preventDefault();
    if (!canApply) return;
    setApplying(true);
    await ask("Apply", { plan: plan.ID }).then(
      ({ outcome }) => (showOutcome(outcome), onDone()),
      (failure) => setRefusal({ text: failure.message }),
    );
    setApplying(false);
  };
  return html`
    <${Dialog} title=${title} onClose=${onClose}>
      <form onSubmit=${apply}>
        ${children}
        ${refusal.text && html`<p class="notice bad" role="alert"><${Message} text=${refusal.text} /> Here is a new plan.</p>`}
        <div class="plan" role="status">
          ${error ? html`<p class="notice bad"><${Message} text=${error} /></p>` : plan ? html`<${Plan} plan=${plan} />` : change && html`<p class="quiet">Planning…</p>`}
        </div>
        ${
          (showsValues || plan?.HasHiddenValues) &&
          html`<label class="choice"><input type="checkbox" checked=${showsValues} onChange=${() => setShowsValues(!showsValues)} /> Show values, which may be passwords</label>`
        }
        <div class="buttons">
          <button type="button" onClick=${onClose}>Cancel</button>
          <button class="primary" disabled=${!canApply}>Do it</button>
        </div>
      </form>
    <//>
  `;
}

/** What the tab's last change has done, whether it works, and a button that undoes it. */
export function LastOutcome() {
  const [outcome, setOutcome] = useState(/** @type {any} */ (null));
  showOutcome = (next) => setOutcome(next && { ...next, key: Date.now() });
  return outcome && html`<${Outcome} ...${outcome} onClose=${() => setOutcome(null)} />`;
}

function Outcome({ text, stack, service, release, undo, caveat, onClose }) {
  // Only a success is final, because a service that has failed can still recover.
  const hasSucceeded = useRef(false);
  const { answer, failure } = usePolled("Result", hasSucceeded.current ? null : { stack, service, release });
  const { state = "", reason = "", warnings = [] } = failure ? {} : (answer ?? {});
  hasSucceeded.current = state === "succeeded";
  const result = {
    succeeded: "It has succeeded.",
    failed: `It has failed, because ${sentence(reason)}`,
    "in progress": `It isn't done yet, because ${sentence(reason)}`,
  }[state];
  const back = caveat && `Go back to release ${undo.release}`;
  return html`
    <div class="notice outcome ${LEVEL_BY_STATE[state] ?? "busy"}" role="group" aria-label="Your last change">
      <p aria-live="polite">${text} ${result} ${warnings.join(" ")} ${caveat}</p>
      ${undo && html`<${ChangeButton} class="small" title=${back || "Undo your last change"} change=${undo}>${back || "Undo"}<//>`}
      <button class="small" onClick=${onClose}>Dismiss</button>
    </div>
  `;
}

/** Return the plan for exactly this change, or its error. A new `refusal` plans it again. */
function usePlan(change, refusal) {
  const key = JSON.stringify(change);
  const [result, setResult] = useState(/** @type {any} */ ({}));
  useEffect(() => {
    let isWanted = true;
    const finish = (outcome) => isWanted && setResult({ key, refusal, ...outcome });
    const request = () =>
      ask("Plan", change).then(
        (plan) => finish({ plan }),
        ({ message }) => finish({ error: message }),
      );
    const timer = change && setTimeout(request, TYPING_PAUSE_MS);
    return () => ((isWanted = false), clearTimeout(timer));
  }, [key, refusal]);
  return result.key === key && result.refusal === refusal ? result : {};
}

function Plan({ plan }) {
  if (!plan.Changes) return html`<p>This would change nothing.</p>`;
  const waiting = plan.Waiting.reduce((sum, group) => sum + group.Tasks, 0);
  return html`
    ${plan.Notes?.map((note) => html`<p><${Message} text=${note} /></p>`)}
    <p hidden=${!plan.Index}><strong>${count(plan.TasksStarted, "task")} to start, ${plan.TasksStopped} to stop${waiting > 0 && `, ${waiting} without a node`}.</strong>
      ${plan.CutOff && " The plan was too long to compute, so this is only its beginning."}</p>
    <${Notices} texts=${plan.Warnings} />
    ${plan.Objects.map(
      ({ Action, Kind, Name, Differences: differences }) => html`
      <details open=${Action === "update" && differences.length > 0}>
        <summary>${Action[0].toUpperCase() + Action.slice(1)} ${Kind} ${Name}</summary>
        <${Differences} differences=${differences} />
      </details>`,
    )}
    <div class="columns">
      <${Tasks} verb="starts" tasks=${plan.Start} total=${plan.TasksStarted} />
      <${Tasks} verb="stops" tasks=${plan.Stop} total=${plan.TasksStopped} />
    </div>
    ${plan.Waiting.map(
      (group) => html`
      <div class="notice bad">
        ${group.Tasks ? `No node can run ${count(group.Tasks, "task")} of ${group.Service}.` : `${group.Service} has no task on these nodes.`}
        <ul>${group.Refused.slice(0, TASKS_SHOWN).map(({ Node, Reason }) => html`<li>${Node}: <${Message} text=${Reason} /></li>`)}</ul>
      </div>`,
    )}
  `;
}

const Tasks = ({ verb, tasks, total }) =>
  total > 0 &&
  html`
  <ul class="planned ${verb}">
    ${tasks.slice(0, TASKS_SHOWN).map(({ Service, Slot, Node }) => html`<li>${Slot ? `${Service}.${Slot}` : Service} ${verb} on ${Node}</li>`)}
    ${total > TASKS_SHOWN && html`<li>${total - TASKS_SHOWN} more</li>`}
  </ul>
`;
