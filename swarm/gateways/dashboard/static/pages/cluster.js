// The first page: are my applications up, what needs me, and would we survive the loss of a node?

import { listApplications } from "../applications.js";
import { count } from "../format.js";
import { healthOfManagers, healthOfService } from "../health.js";
import { html } from "../hooks.js";
import { Applications } from "../parts/applications.js";
import { ClusterBackups } from "../parts/backups.js";
import { Problems, Summary } from "../parts/basics.js";
import { ClusterDrill } from "../parts/drill.js";
import { Managers } from "../parts/managers.js";
import { ClusterMap } from "../parts/map.js";
import { cluster } from "../store.js";

// A longer list would push the map off the screen.
const APPLICATIONS_SHOWN = 5;

export function ClusterPage() {
  const applications = listApplications(),
    managers = healthOfManagers();
  const all = applications.some((one) => !one.isStack) ? "/services" : "/stacks";
  return html`
    <h1 class="unseen">Overview</h1>
    <div class="overview">
      <section aria-labelledby="applications">
        <div class="heading">
          <h2 id="applications">Applications</h2>
          ${applications.length > APPLICATIONS_SHOWN && html`<a href=${all}>${applications.length - APPLICATIONS_SHOWN} more</a>`}
        </div>
        ${cluster.nodes.size > 0 && html`<${Applications} applications=${applications.slice(0, APPLICATIONS_SHOWN)} />`}
      </section>
      <aside>
        <section aria-labelledby="attention">
          <h2 id="attention">Needs attention</h2>
          <${Attention} managers=${managers} />
        </section>
        <${ClusterBackups} />
        <${ClusterDrill} />
        <section aria-labelledby="managers">
          <h2 id="managers">Managers</h2>
          <${Summary} health=${managers} />
          ${cluster.report && managers.level !== "good" && html`<${Managers} report=${cluster.report} />`}
        </section>
      </aside>
      <section><${ClusterMap} /></section>
    </div>
  `;
}

function Attention({ managers }) {
  const { problems } = cluster;
  const total = cluster.services.size;
  if (!problems) return html`<p class="quiet">The managers haven't listed the services yet.</p>`;
  if (problems.length) return html`<${Problems} problems=${problems} />`;
  // The list of problems needs a leader, and takes a few seconds to notice a lost manager.
  if (cluster.report && managers.level !== "good")
    return html`<${Summary} health=${{ level: managers.level, text: "The managers aren't all well. See below." }} />`;
  const idle = [...cluster.services.values()].filter((service) => !healthOfService(service).running).length;
  const text = idle
    ? `Nothing needs attention. ${count(idle, "service")} of ${total} ${idle === 1 ? "has" : "have"} finished or stopped.`
    : (["There are no services yet.", "Your only service is running."][total] ??
      `All ${count(total, "service")} are running.`);
  return html`<${Summary} health=${{ level: "good", text }} />`;
}
