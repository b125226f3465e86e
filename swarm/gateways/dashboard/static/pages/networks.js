// The cluster's networks, and the services that have joined each one.

import { html } from "../hooks.js";
import { UsedBy } from "../parts/basics.js";
import { TablePage, usedByColumn } from "../parts/table.js";
import { cluster, listWithUsers } from "../store.js";

const COLUMNS = [
  { title: "Name", width: "22%", value: (network) => network.name },
  usedByColumn(({ users, options }) =>
    options.includes("ingress") ? "published ports" : html`<${UsedBy} services=${users} />`,
  ),
  { title: "Subnet", width: "16%", value: (network) => network.subnet },
  { title: "Options", width: "22%", value: (network) => network.options.join(", ") },
];

export const NetworksPage = () =>
  html`<${TablePage} label="Networks" columns=${COLUMNS} rows=${listWithUsers(cluster.networks)} empty="There are no networks." />`;
