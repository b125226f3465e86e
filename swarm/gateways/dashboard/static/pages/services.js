// The table of all services, with the unhealthy ones first.

import { useState } from "preact/hooks";
import { compareText, matches } from "../format.js";
import { healthOfService, RANK } from "../health.js";
import { html } from "../hooks.js";
import { Badge, Filter, ServiceLink } from "../parts/basics.js";
import { Table } from "../parts/table.js";
import { cluster, specOfService } from "../store.js";

const COLUMNS = [
  {
    title: "Name",
    width: "20%",
    value: (row) => row.service.name,
    cell: (row) => html`<${ServiceLink} service=${row.service} />`,
  },
  {
    title: "Tasks",
    width: "9%",
    value: (row) => row.health.running,
    cell: ({ health }) => html`<${Badge} level=${health.level}>${health.running}/${health.desired}<//>`,
  },
  { title: "State", value: (row) => row.health.text.replaceAll("`", "") },
  { title: "Image", width: "20%", value: (row) => row.spec.image },
  { title: "Ports", width: "13%", value: (row) => row.service.ports.join(", ") },
];

export function ServicesPage() {
  const [filter, setFilter] = useState("");
  const rows = [...cluster.services.values()]
    .map((service) => ({
      id: service.id,
      service,
      spec: specOfService(service),
      health: healthOfService(service),
    }))
    .filter(({ service, spec }) => matches(`${service.name} ${spec.image} ${service.ports}`, filter))
    .sort(
      (a, b) => RANK[a.health.level] - RANK[b.health.level] || compareText(a.service.name, b.service.name),
    );
  const empty = filter
    ? "No service matches."
    : "There are no services yet. Start one with `swarmctl service create`.";
  return html`
    <div class="heading"><h1>Services</h1><${Filter} label="Filter services" value=${filter} onInput=${setFilter} /></div>
    <${Table} label="Services" columns=${COLUMNS} rows=${rows} empty=${empty} />
  `;
}
