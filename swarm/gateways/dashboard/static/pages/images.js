// The images that the cluster stores, and those that its services pull from registries.

import { useState } from "preact/hooks";
import { ago, bytes, compareText } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { DigestsChoice, UsedBy } from "../parts/basics.js";
import { TablePage, usedByColumn } from "../parts/table.js";
import { cluster, listRevisions, nameOfNode } from "../store.js";

const namesOf = (image) => image.names.join(", ") || "no name";

function describePlace({ addedAt, nodeIds, names }) {
  if (!addedAt) return names[0] === "swarm/demo:latest" ? "in swarm itself" : "in a registry";
  return `on ${nodeIds.map(nameOfNode).sort(compareText).join(", ") || "no node yet"}`;
}

const COLUMNS = [
  { title: "Name", value: namesOf },
  usedByColumn(
    ({ users, formerUsers }) =>
      users.length || !formerUsers.length
        ? html`<${UsedBy} services=${users} />`
        : html`<span class="quiet">earlier versions of</span> <${UsedBy} services=${formerUsers} />`,
    "22%",
  ),
  {
    title: "Size",
    width: "9%",
    value: (image) => image.bytes ?? -1,
    cell: (image) => image.addedAt && bytes(image.bytes),
  },
  {
    title: "Stored",
    width: "22%",
    value: describePlace,
  },
  {
    title: "Added",
    width: "18%",
    value: (image) => -(image.addedAt ?? 0),
    cell: ({ addedAt, author }) => addedAt && `${ago(addedAt)} by ${author}`,
  },
];
const DIGEST = { title: "Digest", width: "20%", value: (image) => image.digest };

export function ImagesPage() {
  const [showsDigests, setShowsDigests] = useState(false);
  const { answer, failure } = usePolled("Images");
  return html`
    <${TablePage} label="Images" columns=${showsDigests ? [...COLUMNS, DIGEST] : COLUMNS} rows=${answer && listImages(answer.images)}
      notices=${[failure?.message]} empty="There are no images.">
      <${DigestsChoice} checked=${showsDigests} onChange=${setShowsDigests} />
    <//>
  `;
}

function listImages(stored) {
  const withUsers = (image) => ({ ...image, users: [], formerUsers: [] });
  const rows = stored.map((image) => withUsers({ ...image, digest: image.id }));
  const rowByKey = new Map(rows.flatMap((row) => [row.id, ...row.names].map((key) => [key, row])));
  for (const { serviceId, revision, spec } of listRevisions()) {
    const service = cluster.services.get(serviceId),
      key = spec.digest || spec.image;
    const isCurrent = service?.revision === revision;
    if (isCurrent && !rowByKey.has(key)) {
      rows.push(withUsers({ id: key, names: [spec.image], digest: spec.digest }));
      rowByKey.set(key, rows.at(-1));
    }
    const row = rowByKey.get(key),
      users = isCurrent ? row?.users : row?.formerUsers;
    if (service && users && !users.includes(service)) users.push(service);
    // A new build takes the name away, but people still know the old image by it.
    if (row && !row.names.length) row.names = [`${spec.image} (replaced)`];
  }
  return rows.sort((a, b) => compareText(namesOf(a), namesOf(b)) || b.addedAt - a.addedAt);
}
