// The first page: what needs attention, the managers, and the map.

import { compareText, count } from "../format.js";
import { healthOfManagers, healthOfNode, healthOfService, RANK } from "../health.js";
import { html } from "../hooks.js";
import { NodeLink, ServiceLink, Summary } from "../parts/basics.js";
import { Managers } from "../parts/managers.js";
import { ClusterMap } from "../parts/map.js";
import { cluster } from "../store.js";

// A longer list would push the map off the screen. The tables of services and nodes have the rest.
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
  `;
}

function Attention() {
  const problems = findProblems();
  const total = cluster.services.size;
  if (!cluster.nodes.size) return html`<p class="quiet">The managers haven't listed the services yet.</p>`;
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
      ${problems.slice(0, PROBLEMS_SHOWN).map(({ id, link, health }) => html`<li key=${id} class="summary ${health.level}">${link()} <span>${health.text}</span></li>`)}
    </ul>
    ${
      problems.length > PROBLEMS_SHOWN &&
      html`<p>${problems.length - PROBLEMS_SHOWN} more are at the top of <a href="/services">Services</a> and <a href="/nodes">Nodes</a>.</p>`
    }
  `;
}

/** Return the nodes that are down or unwell and the services that aren't running as they should, worst first. */
function findProblems() {
  const nodes = [...cluster.nodes.values()]
    .filter((node) => node.state === "down" || node.quarantine || node.conditions.length)
    .map((node) => ({
      ...node,
      health: healthOfNode(node),
      link: () => html`<${NodeLink} id=${node.id} />`,
    }));
  const services = [...cluster.services.values()]
    .filter((service) => healthOfService(service).level !== "good")
    .map((service) => ({
      ...service,
      health: healthOfService(service),
      link: () => html`<${ServiceLink} service=${service} />`,
    }));
  return [...nodes, ...services].sort(
    (a, b) => RANK[a.health.level] - RANK[b.health.level] || compareText(a.name, b.name),
  );
}
