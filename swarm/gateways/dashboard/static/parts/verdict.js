// The lines with which a deployment ends, and with which a stack's page begins.

import { html, usePolled } from "../hooks.js";
import { cluster, isOwnStack } from "../store.js";
import { Badge, Message, Summary } from "./basics.js";

// Each verdict costs a drill, and a request to each site.
const PERIOD_MS = 15_000;

/**
 * The page's own `status` is shown until the managers have answered, and if they can't.
 * @param {{stack: string, status: import("../applications.js").Status, version: unknown}} props
 */
export function Verdict({ stack, status, version }) {
  // The managers are asked again as soon as the page sees a change.
  const seen = [status, version, cluster.problems?.map((problem) => problem.id)];
  const { answer, failure } = usePolled("Verdict", isOwnStack(stack) ? { stack, seen } : null, PERIOD_MS);
  if (!answer || failure || cluster.problem || status.isUnknown)
    return html`<${Summary} health=${{ level: status.level, text: `${status.word}. ${status.text}` }} />`;
  const [first, ...others] = answer.lines;
  return html`
    <${Summary} health=${first}>
      <ul class="verdict">
        ${others.map(({ level, text }) => html`<li><${Badge} level=${level}><${Message} text=${text} /><//></li>`)}
      </ul>
    <//>
  `;
}
