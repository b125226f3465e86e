// What the loss of a node would break, as `swarmctl drill` finds it.

import { useState } from "preact/hooks";
import { timeOfDay } from "../format.js";
import { html, useStream } from "../hooks.js";
import { cluster } from "../store.js";
import { Message, NodeLink, ServiceLink, Summary } from "./basics.js";

// A large cluster can have thousands of findings. `swarmctl drill` has them all.
const FINDINGS_SHOWN = 20;
const isFatal = (finding) => finding.staysDown && !finding.isAccepted;
const exceptions = (losses) =>
  losses.some((loss) => loss.findings.length) ? ", except as listed below" : "";

/** The managers' latest drill of all nodes. */
export function ClusterDrill() {
  const { drill } = cluster;
  if (!drill?.lossesPlanned) return null;
  const fatal = drill.losses.filter((loss) => loss.findings.some(isFatal)).length;
  const health = fatal
    ? {
        level: "busy",
        text: `The cluster survives ${drill.lossesPlanned - fatal} of ${drill.lossesPlanned} possible losses of one node.`,
      }
    : { level: "good", text: `The cluster survives the loss of any node${exceptions(drill.losses)}.` };
  return html`
    <section aria-labelledby="drill">
      <h2 id="drill">If a node is lost</h2>
      <${Summary} health=${health}>
        <p class="detail">This is the drill of ${timeOfDay(drill.startedAt)}. It is repeated some time after each change.</p>
      <//>
      <${Findings} losses=${drill.losses} />
    </section>
  `;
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
  const result = finding.isAccepted ? "accepted" : finding.staysDown ? "stays down" : "gap";
  return html`
    <li>
      Without <${NodeLink} id=${finding.nodeId} />${": "}
      <span class="badge ${isFatal(finding) ? "bad" : "ended"}">${result}</span>${" · "}
      ${service && html`<${ServiceLink} service=${service} />${": "}`}<${Message} text=${finding.text} />
    </li>
  `;
}
