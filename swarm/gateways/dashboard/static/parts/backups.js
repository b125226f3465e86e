// Whether all data is backed up, and the backups and snapshots of one stack.

import { useEffect, useState } from "preact/hooks";
import { ago, bytes, dateAndTime, listWords, timeOfDay } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { ask } from "../socket.js";
import { canChangeStack, cluster, isAdmin } from "../store.js";
import { Message, Notices, Summary } from "./basics.js";
import { ChangeButton } from "./plan.js";
import { hasCopy } from "./standbys.js";
import { Table } from "./table.js";

// The managers look at every volume for the answer, and it seldom changes.
const COVERAGE_POLL_MS = 10_000;
// More names wouldn't fit into one line.
const NAMES_SHOWN = 3;
// A nightly backup of many stacks must not push the table off the page.
const SUCCESSES_SHOWN = 3;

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

/**
 * Return the person's running and recent backups and restores, newest first. `refresh` asks again now.
 * @param {string} stack Without one, all are returned.
 */
export function useTransfers(stack = "") {
  const [round, setRound] = useState(0);
  const hasStacks = isAdmin() || cluster.user.stacks.length > 0;
  const all = usePolled("Transfers", hasStacks ? { round } : null).answer?.transfers ?? [];
  return { rows: all.filter((one) => !stack || one.stack === stack), refresh: () => setRound(round + 1) };
}

/** What backups and restores are doing, or how they have ended. */
export function TransferResults({ rows }) {
  const hidden = rows.filter((one) => one.level === "good").slice(SUCCESSES_SHOWN);
  if (!rows.length) return null;
  return html`
    <ul class="problems" aria-label="Recent backups and restores" aria-live="polite">
      ${rows
        .filter((one) => !hidden.includes(one))
        .map(
          ({ id, level, text, endedAt }) => html`
        <li key=${id} class="summary ${level}">
          ${endedAt > 0 && html`<span class="quiet">${timeOfDay(endedAt)} </span>`}<${Message} text=${text} />
        </li>`,
        )}
    </ul>
  `;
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

/** `transfers` comes from `useTransfers`. A removed stack has nothing left to back up. */
export function StackBackups({ stack, transfers, isRemoved = false }) {
  const [listing, setListing] = useState(/** @type {any} */ ({}));
  const { backups, error, errors = [], isLoading } = listing;
  // Each listing runs restic on a manager, so only a click starts the first one.
  const [clicks, setClicks] = useState(0);
  const ended = transfers.rows.filter((one) => one.endedAt).map((one) => one.id);
  useEffect(() => {
    if (!clicks) return;
    let isWanted = true;
    const finish = (result) => isWanted && setListing(result);
    setListing({ backups, isLoading: true });
    ask("Backups", { stack }).then(finish, ({ message }) => finish({ error: message }));
    return () => void (isWanted = false);
  }, [clicks, ended.join()]);
  const empty = isLoading ? "Reading…" : "This stack has no backup or snapshot yet.";
  return html`
    <section aria-labelledby="backups">
      <div class="heading">
        <h2 id="backups">Backups</h2>
        <button disabled=${isLoading} onClick=${() => setClicks(clicks + 1)}>${isLoading ? "Reading…" : backups ? "Read again" : "List the backups"}</button>
        ${
          canChangeStack(stack) &&
          !isRemoved &&
          html`<${ChangeButton} title="Back up ${stack}" change=${{ kind: "backup", stack }} onDone=${transfers.refresh}>Back up the stack<//>`
        }
      </div>
      <${TransferResults} rows=${transfers.rows} />
      <${Notices} texts=${[error, ...errors]} />
      ${backups && html`<${Table} label="Backups" columns=${listColumns(stack, transfers.refresh)} rows=${backups} empty=${empty} />`}
    </section>
  `;
}

const describeType = ({ isSnapshot, beforeRelease }) =>
  isSnapshot ? `Snapshot${beforeRelease ? ` before release ${beforeRelease}` : ""}` : "Backup";

const listColumns = (stack, onDone) => [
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
      html`<${ChangeButton} class="small" title="Restore ${stack}" change=${{ kind: "restore", stack, backup: id }} onDone=${onDone}>Restore<//>`,
  },
];
