// Whether all data is backed up, and the backups and snapshots of one stack.

import { useState } from "preact/hooks";
import { ago, bytes, dateAndTime, listWords } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { ask } from "../socket.js";
import { canChangeStack, isAdmin } from "../store.js";
import { Notices, Summary } from "./basics.js";
import { ChangeButton } from "./plan.js";
import { hasCopy } from "./standbys.js";
import { Table } from "./table.js";

// The managers look at every volume for the answer, and it seldom changes.
const COVERAGE_POLL_MS = 10_000;
// More names wouldn't fit into one line.
const NAMES_SHOWN = 3;

/** One line that says when all data was last backed up, or what wasn't. */
export function ClusterBackups() {
  const { answer } = usePolled("Coverage", {}, COVERAGE_POLL_MS);
  if (!answer?.hasData) return null;
  return html`
    <section aria-labelledby="backups">
      <h2 id="backups">Backups</h2>
      <${Summary} health=${summarizeCoverage(answer)} />
    </section>
  `;
}

/** @returns {import("../health.js").Health} */
function summarizeCoverage({ hasTarget, hasProblem, oldestAt, lacking }) {
  if (!hasTarget)
    return { level: "busy", text: "Nothing is backed up. Add a target with `swarmctl backup target add`." };
  if (lacking.length)
    return {
      level: hasProblem ? "bad" : "busy",
      text: `There is no recent backup of ${listWords(lacking, NAMES_SHOWN)}.`,
    };
  const text = `All data${isAdmin() ? "" : " of your stacks"} was last backed up ${ago(oldestAt)}.`;
  return { level: hasProblem ? "busy" : "good", text };
}

/** A button that restores the stack, if a lost node has the only copy of one of its volumes. */
export function RestoreOffer({ stack, volumes }) {
  const needsBackup = (one) => one.isLost && one.backupAt && !one.transfer && !hasCopy(one);
  if (!canChangeStack(stack) || !volumes.some(needsBackup)) return null;
  return html`
    <p>
      <${ChangeButton} title="Restore ${stack}" change=${{ kind: "restore", stack }}>Restore the stack<//>${" "}
      <span class="quiet">Its lost volumes return to their latest backup. You see the plan first.</span>
    </p>
  `;
}

export function StackBackups({ stack }) {
  const [listing, setListing] = useState(/** @type {any} */ ({}));
  const { backups, error, errors = [], isLoading } = listing;
  // Each listing runs restic on a manager, so only a click starts one.
  const load = () => {
    setListing({ backups, isLoading: true });
    ask("Backups", { stack }).then(setListing, ({ message }) => setListing({ error: message }));
  };
  return html`
    <section aria-labelledby="backups">
      <div class="heading">
        <h2 id="backups">Backups</h2>
        <button disabled=${isLoading} onClick=${load}>${isLoading ? "Reading…" : backups ? "Read again" : "List the backups"}</button>
        ${canChangeStack(stack) && html`<${ChangeButton} title="Back up ${stack}" change=${{ kind: "backup", stack }}>Back up the stack<//>`}
      </div>
      <${Notices} texts=${[error, ...errors]} />
      ${backups && html`<${Table} label="Backups" columns=${listColumns(stack)} rows=${backups} empty="This stack has no backup or snapshot yet." />`}
    </section>
  `;
}

const describeType = ({ isSnapshot, beforeRelease }) =>
  isSnapshot ? `Snapshot${beforeRelease ? ` before release ${beforeRelease}` : ""}` : "Backup";

const listColumns = (stack) => [
  { title: "Taken", width: "24%", cell: ({ takenAt }) => `${dateAndTime(takenAt)}, ${ago(takenAt)}` },
  { title: "Type", width: "20%", cell: describeType },
  { title: "Size", width: "10%", cell: (backup) => (backup.isSnapshot ? "" : bytes(backup.bytes)) },
  { title: "Release", width: "9%", cell: ({ release }) => release || "" },
  { title: "Volumes", cell: ({ volumes }) => volumes.join(", ") },
  {
    title: "Action",
    width: "12%",
    cell: ({ id }) =>
      canChangeStack(stack) &&
      html`<${ChangeButton} class="small" title="Restore ${stack}" change=${{ kind: "restore", stack, backup: id }}>Restore<//>`,
  },
];
