// What the loss of a node would break, as `swarmctl drill` finds it.

import { useState } from "preact/hooks";
import { ago, compareText, listWords } from "../format.js";
import { healthOfManagers } from "../health.js";
import { html, useStream } from "../hooks.js";
import {
  cluster,
  isAboutQuorum,
  isAdmin,
  isDesired,
  isDown,
  isFailing,
  isRunning,
  nameOfNode,
  specOfService,
  tasksOfNode,
  tasksOfService,
} from "../store.js";
import { Message, ServiceLink, Summary } from "./basics.js";

/** @typedef {import("../store.js").Finding} Finding */

// More wouldn't fit on the first screen. `swarmctl drill` has them all.
const LOSSES_SHOWN = 4;
const SERVICES_NAMED = 3;
// The worst outcome comes first.
const OUTCOMES = {
  quorum: "could no longer change anything or replace a task",
  down: "would stay down",
  restore: "would be down until you restore the data",
  confirm: "would wait, and return once you confirm",
  gap: "would be down briefly",
  failover: "would fail over to a standby, and lose the latest writes",
  fewer: "could be short of tasks",
};
/** @type {import("../health.js").Health} */
const HARMLESS = { level: "good", text: "No running service would stop." };

/** What would the loss of each node do? The managers' latest drill of all nodes tells. */
export function ClusterDrill() {
  // Without a leader, the drill describes a cluster that no longer exists.
  if (!cluster.problems || healthOfManagers().level === "bad") return null;
  const quorum = cluster.problems.find(isAboutQuorum);
  const losses = listLosses(Boolean(quorum))
    .map((loss) => judgeLoss(loss, Boolean(quorum)))
    .filter((loss) => loss.findings.length && !isDown(loss.nodeId))
    .sort((a, b) => a.findings[0].rank - b.findings[0].rank || compareText(a.name, b.name));
  const summary = quorum ? { level: "busy", text: quorum.text } : !losses.length && explainNoFindings();
  return html`
    <section aria-labelledby="drill">
      <div class="heading">
        <h2 id="drill">If ${[...cluster.nodes.keys()].some(isDown) ? "another" : "a"} node is lost</h2>
        ${cluster.drill?.lossesPlanned ? html`<small class="quiet">checked ${ago(cluster.drill.startedAt)}</small>` : null}
      </div>
      <div class="losses">
        ${summary && html`<${Summary} health=${summary} />`}
        ${losses.slice(0, LOSSES_SHOWN).map((loss) => html`<${Loss} key=${loss.nodeId} ...${loss} />`)}
        ${losses.length > LOSSES_SHOWN && html`<p>Run <code>swarmctl drill</code> to see ${losses.length - LOSSES_SHOWN} more.</p>`}
      </div>
    </section>
  `;
}

/** Return the drill's losses. It may be older than the risk to the quorum, and then lacks managers. */
function listLosses(isQuorumAtRisk) {
  const losses = cluster.drill?.losses ?? [];
  if (!isQuorumAtRisk || !cluster.drill?.lossesPlanned) return losses;
  const unlisted = [...cluster.nodes.values()].filter(
    (node) => node.role === "manager" && !losses.some((loss) => loss.nodeId === node.id),
  );
  return [...losses, ...unlisted.map((node) => ({ nodeId: node.id, findings: [] }))];
}

/** @returns {import("../health.js").Health} */
function explainNoFindings() {
  const { drill } = cluster;
  if (cluster.nodes.size === 1)
    return { level: "busy", text: "You have one node, so everything stops without it." };
  if (!isAdmin()) return { level: "ended", text: "Only admins see the results of drills." };
  if (!drill?.lossesPlanned)
    return { level: "ended", text: "The managers have no result yet. Run `swarmctl drill` to find out." };
  // Old good news must not outlive a node.
  const hasChanged = [...cluster.nodes.values()].some((node) => node.changedAt > drill.startedAt);
  if (hasChanged || drill.losses.length || cluster.report?.managers.some(isFailing))
    return { level: "ended", text: "The cluster has changed since this check. Wait for the next one." };
  return HARMLESS;
}

/** A button that drills the loss of one node, and the result. A change of the cluster clears it. */
export function NodeDrill({ node }) {
  const [run, setRun] = useState({ number: 0, state: "" });
  const [loss, setLoss] = useState(/** @type {any} */ (null));
  const state = describeState(node.id);
  const isCurrent = run.state === state;
  // The result must not come back if the cluster only looks the same again.
  if (run.state && !isCurrent) setRun({ ...run, state: "" });
  const request = isCurrent ? { node: node.id } : null;
  const error = useStream("Drill", request, setLoss, () => setLoss(null), run.number);
  const start = () => (setLoss(null), setRun({ number: run.number + 1, state }));
  let remark = "It changes nothing.";
  if (run.number && !isCurrent) remark = "The cluster has changed since the drill. Run it again.";
  else if (isCurrent && !loss) remark = error || "Drilling…";
  return html`
    <section>
      <h2>If this node is lost</h2>
      <p><button onClick=${start}>Run the drill</button> <span class="quiet"><${Message} text=${remark} /></span></p>
      ${isCurrent && loss && (loss.findings.length ? html`<${Loss} ...${judgeLoss(loss)} isOpen />` : html`<${Summary} health=${HARMLESS} />`)}
    </section>
  `;
}

/** Return a text that changes whenever the drill of this node may have another result. */
function describeState(nodeId) {
  // A job's tasks come and go, and no drill counts them.
  const lasting = tasksOfNode(nodeId).filter((task) => !cluster.services.get(task.serviceId)?.job);
  return JSON.stringify([
    cluster.problem,
    cluster.report?.managers.map((one) => [one.id, one.isVoter, one.isReachable]).sort(),
    [...cluster.nodes.values()].map((one) => [
      one.id,
      one.role,
      one.state,
      one.availability,
      one.labels,
      one.conditionKinds,
    ]),
    [...cluster.services.values()].map((one) => [one.id, one.revision]),
    lasting.map((task) => [task.serviceId, task.slot]).sort(),
    cluster.problems?.map((one) => one.id).sort(),
  ]);
}

/**
 * Give each finding its service and its outcome, and put the worst first.
 * @param {{nodeId: string, findings: Finding[]}} loss
 * @param {boolean} isQuorumShown True if the page already warns of the quorum.
 */
function judgeLoss({ nodeId, findings }, isQuorumShown = false) {
  const losesQuorum =
    (isQuorumShown && cluster.nodes.get(nodeId)?.role === "manager") ||
    findings.some((one) => !one.serviceId);
  const outcomeOf = (/** @type {Finding} */ finding) => {
    const { serviceId, staysDown, needsRestore, needsConfirmation, failsOver } = finding;
    if (!serviceId) return OUTCOMES.quorum;
    if (tasksOfService(serviceId).some((task) => isRunning(task) && task.nodeId !== nodeId))
      return OUTCOMES.fewer;
    // Without a quorum, nothing is restored or moved.
    if (staysDown || losesQuorum) return OUTCOMES.down;
    if (needsConfirmation) return OUTCOMES.confirm;
    return needsRestore ? OUTCOMES.restore : failsOver ? OUTCOMES.failover : OUTCOMES.gap;
  };
  const order = Object.values(OUTCOMES);
  const judged = [...findings, ...(losesQuorum ? listUnreplaced(nodeId, findings) : [])]
    .filter((one) => (one.serviceId ? cluster.services.has(one.serviceId) : !isQuorumShown))
    .map((one) => {
      const outcome = outcomeOf(one);
      const rank = one.isAccepted ? order.length : order.indexOf(outcome);
      return { ...one, service: cluster.services.get(one.serviceId), outcome, rank };
    });
  return { nodeId, name: nameOfNode(nodeId), findings: judged.sort((a, b) => a.rank - b.rank) };
}

/**
 * Return a finding for each service that only a quorum would move off the node. The drill has one
 * finding for all of them.
 * @param {Finding[]} findings
 * @returns {Finding[]}
 */
function listUnreplaced(nodeId, findings) {
  const serviceIds = new Set(
    tasksOfNode(nodeId)
      .filter(isDesired)
      .map((task) => task.serviceId),
  );
  return [...serviceIds]
    .flatMap((id) => cluster.services.get(id) ?? [])
    .filter((service) => specOfService(service).mode === "replicated")
    .filter((service) => !findings.some((one) => one.serviceId === service.id))
    .sort((a, b) => compareText(a.name, b.name))
    .map((service) => ({
      serviceId: service.id,
      text: "its tasks aren't replaced, because the managers lose their majority.",
      staysDown: true,
      needsRestore: false,
      failsOver: false,
      needsConfirmation: false,
      isAccepted: false,
    }));
}

/** Says what the loss of a node would do. Only the reasons and remedies are folded. */
function Loss({ name, findings, isOpen }) {
  const sentences = [...Map.groupBy(findings, (one) => one.outcome)].map(([outcome, group]) => {
    const names = group.map((one) => one.service?.name ?? "the managers");
    return `${listWords(names, SERVICES_NAMED)} ${outcome}.`;
  });
  const isAccepted = findings.every((one) => one.isAccepted);
  // A failover has no remedy, so it isn't worth a look.
  const failovers = [OUTCOMES.confirm, OUTCOMES.failover];
  const isHandled = findings.every((one) => one.isAccepted || failovers.includes(one.outcome));
  return html`
    <details class="summary loss ${isHandled ? "ended" : "busy"}" open=${isOpen}>
      <summary>Without <strong>${name}</strong>, ${sentences.join(" ")}${isAccepted && " You have accepted this."}</summary>
      ${findings.map(({ service, text }) => html`<p class="detail">${service && html`<${ServiceLink} service=${service} />${": "}`}<${Message} text=${text} /></p>`)}
    </details>
  `;
}
