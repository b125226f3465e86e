// Secrets and configs, and the services that use each one. The page never gets their data.

import { ago } from "../format.js";
import { html } from "../hooks.js";
import { UsedBy } from "../parts/basics.js";
import { TablePage, usedByColumn } from "../parts/table.js";
import { cluster, isOwnStack, listWithUsers } from "../store.js";

const COLUMNS = [
  { title: "Name", width: "30%", value: (file) => file.name },
  { title: "Kind", width: "10%", value: (file) => file.kind },
  usedByColumn(({ users, stack, isOfCertificates }) =>
    isOfCertificates
      ? "the certificate service"
      : html`<${UsedBy} services=${users} isComplete=${isOwnStack(stack)} />`,
  ),
  {
    title: "Created",
    width: "22%",
    value: (file) => -file.createdAt,
    cell: ({ createdAt, author }) => `${ago(createdAt)}${author && ` by ${author}`}`,
  },
];

export function SecretsPage() {
  const rows = Object.entries({ secret: cluster.secrets, config: cluster.configs }).flatMap(([kind, files]) =>
    listWithUsers(files).map((file) => ({ ...file, kind })),
  );
  return html`<${TablePage} label="Secrets and configs" columns=${COLUMNS} rows=${rows} empty="There are no secrets or configs." />`;
}
