// The first page: what needs attention, the managers, the map and the drill.

import { count } from "../format.js";
import { healthOfManagers, healthOfService } from "../health.js";
import { html } from "../hooks.js";
import { Message, NodeLink, ServiceLink, Summary } from "../parts/basics.js";
import { ClusterDrill } from "../parts/drill.js";
import { Managers } from "../parts/managers.js";
import { ClusterMap } from "../parts/map.js";
import { cluster } from "../store.js";

// A longer list would push the map off the screen.
const PROBLEMS_SHOWN = 4;

export function ClusterPage() {
  return html`
    <h1 class="unseen">Cluster</h1>
    <div class="overview">
      <section aria-labelledby="attention">
        <h2 id="attention">Needs attention</h2>
        <${Attention} />
      </section>
      <section aria-labelledby="managers">
        <h2 id="managers">Managers</h2>
        <${Summary} health=${healthOfManagers()} />
        ${cluster.report && html`<${Managers} report=${cluster.report} />`}
      </section>
    </div>
    <section><${ClusterMap} /></section>
    <${ClusterDrill} />
  `;
}

function Attention() {
  const { problems } = cluster;
  const total = cluster.services.size;
  if (!problems) return html`<p class="quiet">The managers haven't listed the services yet.</p>`;
  if (!problems.length) {
    const idle = [...cluster.services.values()].filter((service) => !healthOfService(service).running).length;
    const text = idle
      ? `Nothing needs attention. ${count(idle, "service")} of ${total} ${idle === 1 ? "has" : "have"} finished or stopped.`
      : (["There are no services yet.", "Your only service is running."][total] ??
        `All ${count(total, "service")} are running.`);
    return html`<${Summary} health=${{ level: "good", text }} />`;
  }
  return html`
    <ul class="problems">
      ${problems.slice(0, PROBLEMS_SHOWN).map((problem) => html`<${Problem} key=${problem.id} problem=${problem} />`)}
    </ul>
    ${
      problems.length > PROBLEMS_SHOWN &&
      html`<details>
        <summary>${problems.length - PROBLEMS_SHOWN} more</summary>
        <ul class="problems">${problems.slice(PROBLEMS_SHOWN).map((problem) => html`<${Problem} key=${problem.id} problem=${problem} />`)}</ul>
      </details>`
    }
  `;
}

/** @param {{problem: import("../store.js").Problem}} props */
function Problem({ problem }) {
  const service = cluster.services.get(problem.subjectId);
  return html`
    <li class="summary ${problem.isWarning ? "busy" : "bad"}">
      ${service && html`<${ServiceLink} service=${service} />`}
      ${cluster.nodes.has(problem.subjectId) && html`<${NodeLink} id=${problem.subjectId} />`}
      ${" "}<span><${Message} text=${problem.text} /></span>
    </li>
  `;
}
