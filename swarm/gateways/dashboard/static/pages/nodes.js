// The table of all nodes with the unhealthy ones first, and the managers in detail.

import { compareText, pairs } from "../format.js";
import { describeNode, healthOfManagers, healthOfNode, RANK } from "../health.js";
import { html } from "../hooks.js";
import { Badge, NodeLink, Summary } from "../parts/basics.js";
import { Managers } from "../parts/managers.js";
import { TablePage, usageColumn } from "../parts/table.js";
import { cluster, roleOfNode, tasksOfNode } from "../store.js";

const COLUMNS = [
  {
    title: "Name",
    width: "13%",
    value: (node) => node.name,
    cell: (node) => html`<${NodeLink} id=${node.id} />`,
  },
  {
    title: "State",
    width: "10%",
    value: describeNode,
    cell: (node) => html`<${Badge} level=${node.level}>${describeNode(node)}<//>`,
  },
  { title: "Role", width: "8%", value: roleOfNode },
  { title: "Tasks", width: "7%", value: (node) => tasksOfNode(node.id).length },
  usageColumn("cpu", "10%"),
  usageColumn("memory", "15%"),
  usageColumn("disk", "15%"),
  { title: "Address", width: "11%", value: (node) => node.address },
  { title: "Labels", value: (node) => pairs(node.labels) },
];

export function NodesPage() {
  const rows = [...cluster.nodes.values()]
    .map((node) => ({ ...node, level: healthOfNode(node).level }))
    .sort((a, b) => RANK[a.level] - RANK[b.level] || compareText(a.name, b.name));
  return html`
    <${TablePage} label="Nodes" columns=${COLUMNS} rows=${rows} usageOf="nodes" />
    <section>
      <h2>Managers</h2>
      <${Summary} health=${healthOfManagers()} />
      ${cluster.report && html`<${Managers} report=${cluster.report} />`}
    </section>
  `;
}
