// What the loss of a node would break, as `swarmctl drill` finds it.

import { useState } from "preact/hooks";
import { dateAndTime, timeOfDay } from "../format.js";
import { html, useStream } from "../hooks.js";
import { cluster, isAdmin, isDown, nameOfNode } from "../store.js";
import { Message, NodeLink, ServiceLink, Summary } from "./basics.js";

// A large cluster can have thousands of findings. `swarmctl drill` has them all.
const FINDINGS_SHOWN = 20;
// More findings would push the managers off the first screen.
const FINDINGS_UNFOLDED = 1;
const isFatal = (finding) => finding.staysDown && !finding.isAccepted;
const exceptions = (losses) =>
  losses.some((loss) => loss.findings.length) ? ", except as listed below" : "";

/** Would the cluster survive the loss of a node? The managers' latest drill of all nodes tells. */
export function ClusterDrill() {
  const { drill } = cluster;
  const findings = drill?.losses.flatMap((loss) => loss.findings).length ?? 0;
  return html`
    <section aria-labelledby="drill">
      <h2 id="drill">If a node is lost</h2>
      ${cluster.problems && html`<${Summary} health=${summarizeDrill()} />`}
      ${drill?.lossesPlanned && !findings ? html`<p class="quiet">This is the drill of ${dateAndTime(drill.startedAt)}.</p>` : null}
      ${
        findings > 0 &&
        html`<details open=${findings <= FINDINGS_UNFOLDED}><summary>What the drill of ${timeOfDay(drill?.startedAt)} found</summary><${Findings} losses=${drill?.losses} /></details>`
      }
    </section>
  `;
}

/** @returns {import("../health.js").Health} */
function summarizeDrill() {
  const { drill } = cluster;
  if (cluster.nodes.size === 1)
    return { level: "busy", text: "You have one node, so everything stops without it." };
  if (!isAdmin()) return { level: "ended", text: "Only admins see the results of drills." };
  if (!drill?.lossesPlanned)
    return { level: "ended", text: "The managers have no result yet. Run `swarmctl drill` to find out." };
  const fatal = drill.losses.filter((loss) => loss.findings.some(isFatal));
  // Old good news must not outlive a node.
  const hasChanged = [...cluster.nodes.values()].some((node) => node.changedAt > drill.startedAt);
  const isFailing = cluster.report?.managers.some((one) => !one.isReachable && !isDown(one.id));
  if (!fatal.length && (hasChanged || isFailing))
    return {
      level: "ended",
      text: "A node has failed or returned since the last drill. Wait for the next one.",
    };
  if (!fatal.length)
    return { level: "good", text: `The cluster survives the loss of any node${exceptions(drill.losses)}.` };
  const survived = `${drill.lossesPlanned - fatal.length} of ${drill.lossesPlanned} possible losses of one node`;
  const { serviceId } = /** @type {import("../store.js").Finding} */ (fatal[0].findings.find(isFatal));
  const victim = cluster.services.get(serviceId)?.name;
  const example = `Without ${nameOfNode(fatal[0].nodeId)}, ${victim ? `${victim} stays down` : "the managers lose their quorum"}.`;
  return { level: "busy", text: `The cluster survives ${survived}. ${example}` };
}

/** A button that drills the loss of one node, and the result. */
export function NodeDrill({ node }) {
  const [runs, setRuns] = useState(0);
  const [loss, setLoss] = useState(/** @type {any} */ (null));
  const error = useStream("Drill", runs ? { node: node.id } : null, setLoss, () => setLoss(null), runs);
  const health = loss?.findings.some(isFatal)
    ? { level: "bad", text: `Something would stay down without ${node.name}.` }
    : {
        level: "good",
        text: `The cluster survives the loss of ${node.name}${exceptions(loss ? [loss] : [])}.`,
      };
  return html`
    <section>
      <h2>If this node is lost</h2>
      <p><button onClick=${() => setRuns(runs + 1)}>Run the drill</button> <span class="quiet">${error || "It changes nothing."}</span></p>
      ${loss && html`<${Summary} health=${health} /><${Findings} losses=${[loss]} />`}
    </section>
  `;
}

function Findings({ losses }) {
  const findings = losses
    .flatMap((loss) => loss.findings.map((finding) => ({ ...finding, nodeId: loss.nodeId })))
    .sort((a, b) => Number(isFatal(b)) - Number(isFatal(a)));
  if (!findings.length) return null;
  return html`
    <ul class="findings">${findings.slice(0, FINDINGS_SHOWN).map((finding) => html`<${Finding} finding=${finding} />`)}</ul>
    ${findings.length > FINDINGS_SHOWN && html`<p>Run <code>swarmctl drill</code> to see ${findings.length - FINDINGS_SHOWN} more.</p>`}
  `;
}

function Finding({ finding }) {
  const service = cluster.services.get(finding.serviceId);
  const outcome = finding.staysDown ? "stays down" : finding.needsRestore ? "needs a restore" : "gap";
  const result = finding.isAccepted ? "accepted" : outcome;
  return html`
    <li>
      Without <${NodeLink} id=${finding.nodeId} />${": "}
      <span class="badge ${isFatal(finding) ? "bad" : "ended"}">${result}</span>${" · "}
      ${service && html`<${ServiceLink} service=${service} />${": "}`}<${Message} text=${finding.text} />
    </li>
  `;
}
