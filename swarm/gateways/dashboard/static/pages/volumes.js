// The volumes of all nodes, with their sizes, their users, their standbys and their last backups.

import { ago, bytes } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { TransferResults, useTransfers } from "../parts/backups.js";
import { Badge, Message, NodeLink, Notices, UsedBy } from "../parts/basics.js";
import { ChangeButton } from "../parts/plan.js";
import { StandbyBadge } from "../parts/standbys.js";
import { Table, TablePage, usedByColumn } from "../parts/table.js";
import { canChangeStack, cluster, isDown, isOwn, isOwnStack, pathOfStack, specOfService } from "../store.js";

const ACTIVITY_BY_TRANSFER = {
  backup: "being backed up",
  restore: "being restored",
  move: "moving",
  import: "being copied",
  return: "being replaced",
  reset: "being emptied",
  failover: "failing over",
};

const COLUMNS = [
  { title: "Name", width: "16%", value: (volume) => volume.shortName, cell: describeName },
  {
    title: "Node",
    width: "10%",
    value: (volume) => volume.hostname,
    cell: ({ nodeId, hostname }) =>
      cluster.nodes.has(nodeId) ? html`<${NodeLink} id=${nodeId} />` : hostname,
  },
  {
    title: "State",
    width: "12%",
    value: (volume) => describeState(volume)[1],
    cell: (volume) => html`<${Badge} level=${describeState(volume)[0]}>${describeState(volume)[1]}<//>`,
  },
  {
    title: "Size",
    width: "9%",
    value: (volume) => volume.bytes ?? -1,
    cell: describeSize,
  },
  usedByColumn(
    (volume) => html`<${UsedBy} services=${volume.users} isComplete=${isOwnStack(volume.stack)} />`,
    "14%",
  ),
  {
    title: "Standby",
    width: "15%",
    value: (volume) => volume.standby?.hostname ?? "",
    cell: (volume) => (isHidden(volume) ? hidden() : html`<${StandbyBadge} volume=${volume} />`),
  },
  {
    title: "Last backup",
    value: (volume) => -volume.backupAt,
    cell: (volume) => html`<${Backup} volume=${volume} />`,
  },
];

export function VolumesPage() {
  const { rows, error, warnings = [] } = useVolumes();
  const transfers = useTransfers();
  return html`
    <${TablePage} label="Volumes" columns=${COLUMNS} rows=${rows} notices=${[error, ...warnings]} empty="There are no volumes." />
    ${transfers.rows.length > 0 && html`<section><h2>Recent backups and restores</h2><${TransferResults} rows=${transfers.rows} /></section>`}
  `;
}

/** Return the volumes that the services use, and those that belong to `stack`. */
export function useVolumesOf(services, stack = "") {
  // The managers remember the volumes that services write to, so a silent node needs no warning here.
  const { rows = [], error } = useVolumes();
  const own = rows.filter(
    (one) => (stack && one.stack === stack) || one.users.some((user) => services.includes(user)),
  );
  return { own, error };
}

export function VolumesOf({ services }) {
  const volumes = useVolumesOf(services);
  const rows = useTransfers().rows.filter((row) => volumes.own.some((one) => row.volumes.includes(one.name)));
  return html`<${VolumesSection} ...${volumes}><${TransferResults} rows=${rows} /><//>`;
}

export function VolumesSection({ own, error, children }) {
  if (!own.length) return null;
  return html`
    <section>
      <h2>Volumes</h2>
      <${Notices} texts=${[error]} />
      <${Table} label="Volumes" columns=${COLUMNS} rows=${own} />
      ${children}
    </section>
  `;
}

function useVolumes() {
  const { answer, failure } = usePolled("Volumes");
  const error = failure?.message;
  if (!answer) return { error };
  // A task names the very volume that it has. A spec names volumes on any node, and also shared ones.
  const mounts = [...cluster.tasks.values()].flatMap((task) =>
    task.volumes.map((name) => ({ key: `${name}@${task.nodeId}`, serviceId: task.serviceId })),
  );
  for (const service of cluster.services.values())
    mounts.push(...specOfService(service).uses.map((key) => ({ key, serviceId: service.id })));
  const mountsByKey = Map.groupBy(mounts, (mount) => mount.key);
  const rows = answer.volumes.map((volume) => {
    const found = [volume, ...(mountsByKey.get(volume.id) ?? []), ...(mountsByKey.get(volume.name) ?? [])];
    const ids = new Set(found.map((one) => one.serviceId));
    const users = [...ids].map((id) => cluster.services.get(id)).filter(Boolean);
    return { ...volume, users, transfer: answer.transfers[volume.id] };
  });
  return { rows, error, warnings: answer.warnings };
}

// The page of a removed stack has its backups, and the list of stacks lacks it.
function describeName({ shortName, stack, users }) {
  return stack && !users.length && isOwnStack(stack)
    ? html`<a href=${pathOfStack(stack)}>${shortName}</a>`
    : shortName;
}

// A node that is down can't tell the size, and a volume with very many files isn't measured.
function describeSize({ bytes: size, backupBytes }) {
  if (size !== null) return bytes(size);
  return html`<span class="quiet">${backupBytes ? `${bytes(backupBytes)} in its backup` : "unknown"}</span>`;
}

function describeState({ status, isLost, nodeId, transfer, users }) {
  if (transfer) return ["busy", ACTIVITY_BY_TRANSFER[transfer]];
  if (status) return [isLost ? "bad" : "ended", status];
  if (!nodeId) return ["ended", "on no node yet"];
  return users.length ? ["good", "in use"] : ["ended", "unused"];
}

const isHidden = ({ stack, users }) => !isOwnStack(stack) && !users.some((service) => isOwn(service.id));
const hidden = () => html`<span class="quiet">hidden</span>`;

function Backup({ volume }) {
  const { name, nodeId, stack, backupAt, backupTarget, backupProblem, isBackupPlanned } = volume;
  if (isHidden(volume)) return hidden();
  const text = backupAt ? `${ago(backupAt)} to ${backupTarget}` : volume.isLeftOut ? "left out" : "none";
  const canStart = isBackupPlanned && canChangeStack(stack) && !isDown(nodeId) && !volume.transfer;
  return html`
    <${Badge} level=${levelOfBackup(volume)}>${text}<//>${" "}
    ${canStart && html`<${ChangeButton} class="small" title="Back up ${volume.shortName}" change=${{ kind: "backup", name, node: nodeId }}>Back up now<//>`}
    ${backupProblem && html`<p><${Message} text=${backupProblem} /></p>`}
  `;
}

function levelOfBackup({ backupProblem, isBackupWarning, isBackupRecent, isBackupPlanned }) {
  if (backupProblem) return isBackupWarning ? "busy" : "bad";
  return isBackupRecent ? "good" : isBackupPlanned ? "busy" : "ended";
}
