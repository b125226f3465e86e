// A box for each manager, and a strip that shows who has led during the last five minutes.

import { compareText, count, duration } from "../format.js";
import { html } from "../hooks.js";
import { nameOfNode } from "../store.js";
import { Badge, NodeLink } from "./basics.js";

const STRIP_MS = 5 * 60_000;

/** @param {{report: import("../store.js").Report}} props */
export function Managers({ report }) {
  const managers = [...report.managers].sort((a, b) => compareText(a.name, b.name));
  const committed = Math.max(...managers.map((manager) => manager.commitIndex));
  return html`
    <ul class="managers">
      ${managers.map(
        (manager) => html`
        <li key=${manager.id} class=${!manager.isReachable ? "lost" : manager.id === report.leader ? "leader" : ""}>
          <div><${NodeLink} id=${manager.id} /><${Role} manager=${manager} /></div>
          <span class="quiet">${describeManager(manager, committed)}</span>
        </li>`,
      )}
    </ul>
    <${LeaderStrip} report=${report} />
  `;
}

const Role = ({ manager: { isReachable, role } }) =>
  isReachable
    ? html`<${Badge} level=${{ leader: "good", follower: "good" }[role] ?? "busy"}>${role}<//>`
    : html`<${Badge} level="bad">unreachable<//>`;

/** @param {import("../store.js").Manager} manager */
function describeManager({ isReachable, hasAnswered, silentMs, appliedIndex }, committed) {
  // It may have been silent since long before we began to ask.
  if (!hasAnswered) return "Doesn't answer";
  if (!isReachable || silentMs >= 1500) return `Silent for ${duration(silentMs)}`;
  return committed > appliedIndex ? `${count(committed - appliedIndex, "change")} behind` : "Up to date";
}

function LeaderStrip({ report }) {
  const periods = report.leaders
    .map(([from, id], index) => ({
      id,
      from: Math.max(from, report.at - STRIP_MS),
      to: report.leaders[index + 1]?.[0] ?? report.at,
    }))
    .filter(({ from, to }) => to >= from);
  const describe = ({ id, from, to }) =>
    `${id ? `${nameOfNode(id)} led` : "Nobody led"} for ${((to - from) / 1000).toFixed(1)} s`;
  return html`
    <div class="strip" role="img" aria-label="Leaders of the last five minutes: ${periods.map(describe).join(". ")}">
      ${periods.map(
        (period) => html`<span class=${period.id ? "" : "nobody"} title=${describe(period)}
        style=${{ width: `${(100 * (period.to - period.from)) / STRIP_MS}%` }}></span>`,
      )}
    </div>
    <div class="axis" aria-hidden="true"><span>The leader 5 minutes ago</span><span>now</span></div>
  `;
}
