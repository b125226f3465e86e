// The first page: are my applications up, what needs me, and would we survive the loss of a node?

import { listApplications } from "../applications.js";
import { healthOfManagers } from "../health.js";
import { html } from "../hooks.js";
import { Applications } from "../parts/applications.js";
import { ClusterBackups } from "../parts/backups.js";
import { Loading, Problems, Summary } from "../parts/basics.js";
import { ClusterDrill } from "../parts/drill.js";
import { ClusterMap } from "../parts/map.js";
import { cluster, isAboutQuorum, isDown, isFailing } from "../store.js";

// A longer list would push the map off the screen.
const APPLICATIONS_SHOWN = 5;

export function ClusterPage() {
  const applications = listApplications();
  const all = applications.some((one) => !one.isStack) ? "/services" : "/stacks";
  return html`
    <h1 class="unseen">Overview</h1>
    <div class="overview">
      <section aria-labelledby="applications">
        <div class="heading">
          <h2 id="applications">Applications</h2>
          ${applications.length > APPLICATIONS_SHOWN && html`<a href=${all}>${applications.length - APPLICATIONS_SHOWN} more</a>`}
        </div>
        ${cluster.nodes.size > 0 ? html`<${Applications} applications=${applications.slice(0, APPLICATIONS_SHOWN)} />` : html`<${Loading} />`}
      </section>
      <aside>
        <section aria-labelledby="attention">
          <h2 id="attention">Needs attention</h2>
          <${Attention} />
        </section>
        <${ClusterDrill} />
        <${ClusterBackups} />
      </aside>
      <section><${ClusterMap} /></section>
    </div>
  `;
}

function Attention() {
  const ids = new Set(cluster.problems?.map((one) => one.id));
  // The next section tells of a quorum that is at risk.
  const listed = (cluster.problems ?? []).filter((one) => !isAboutQuorum(one));
  // The map learns of a dead node a moment before the list does.
  const justDown = [...cluster.nodes.keys()]
    .filter((id) => isDown(id) && !ids.has(`down:${id}`))
    .map((id) => ({ id: `down:${id}`, subjectId: id, text: "This node went down." }));
  // The managers' list needs a leader, and takes a few seconds to notice a lost manager.
  const { level, text } = healthOfManagers();
  const isUnlisted = level === "bad" || cluster.report?.managers.some(isFailing);
  const ofManagers = isUnlisted ? [{ id: "managers", text, isWarning: level !== "bad" }] : [];
  const problems = [...ofManagers, ...justDown, ...listed];
  if (problems.length) return html`<${Problems} problems=${problems} />`;
  if (!cluster.problems) return html`<${Loading} />`;
  return html`<${Summary} health=${{ level: "good", text: "Nothing is broken." }} />`;
}
