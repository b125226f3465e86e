// What has happened during the last hour. New rows appear at the top.

import { useState } from "preact/hooks";
import { compareText, timeOfDay } from "../format.js";
import { html, useRows } from "../hooks.js";
import { Badge } from "../parts/basics.js";
import { TablePage } from "../parts/table.js";
import { cluster, now } from "../store.js";

const PAST_MS = 3_600_000;
const LEVEL_BY_ACTION = { running: "good", failed: "bad", rejected: "bad", orphaned: "bad" };

// Maps the attributes whose names aren't words to a word. A message needs none.
const LABEL_BY_ATTRIBUTE = {
  updatestate: "update",
  runstate: "run",
  exitCode: "exit code",
  error: "",
  warning: "",
};

const COLUMNS = [
  { title: "Time", width: "10%", value: (event) => event.at, cell: (event) => timeOfDay(event.at) },
  { title: "Kind", width: "9%", value: (event) => event.kind },
  { title: "Name", width: "20%", value: (event) => event.name },
  {
    title: "Action",
    width: "12%",
    value: (event) => event.action,
    cell: ({ action }) => html`<${Badge} level=${LEVEL_BY_ACTION[action] ?? "ended"}>${action}<//>`,
  },
  { title: "Node", width: "13%", value: (event) => event.node },
  { title: "Details", value: (event) => event.details },
];

export function EventsPage() {
  const query = new URLSearchParams(location.search);
  const [service, setService] = useState(query.get("service") ?? "");
  const [node, setNode] = useState(query.get("node") ?? "");
  const [sinceNs] = useState(`${Math.round(now() - PAST_MS)}000000`);
  const [events, error] = useRows(
    "Events",
    { sinceNs },
    (batch) => (batch.events ?? []).map(toRow),
    (batch) => "storeVersion" in batch,
  );
  const rows = events?.filter(
    (event) => (!service || event.service === service) && (!node || event.node === node),
  );
  return html`
    <${TablePage} label="Events" columns=${COLUMNS} rows=${rows} notices=${[error]} empty="There are no such events in the last hour.">
      <${Choice} noun="services" objects=${cluster.services} value=${service} onChange=${setService} />
      <${Choice} noun="nodes" objects=${cluster.nodes} value=${node} onChange=${setNode} />
    <//>
  `;
}

function Choice({ noun, objects, value, onChange }) {
  const names = new Set([value, ...[...objects.values()].map((one) => one.name)].filter(Boolean));
  return html`
    <select aria-label="Filter by ${noun}" value=${value} onChange=${(event) => onChange(event.target.value)}>
      <option value="">All ${noun}</option>
      ${[...names].sort(compareText).map((name) => html`<option key=${name}>${name}</option>`)}
    </select>
  `;
}

let rowsMade = 0;

function toRow({ kind, action, atNs, attributes }) {
  const { name = "", service = "", node = "", count, first, ...others } = attributes ?? {};
  const repeats =
    count && `${Number(count).toLocaleString()} times since ${new Date(first).toLocaleString()}`;
  return {
    id: rowsMade++,
    at: atNs / 1e6,
    kind,
    action,
    name,
    service: kind === "service" ? name : service,
    node: kind === "node" ? name : node,
    details: [repeats, ...describeAttributes(others)].filter(Boolean).join(", "),
  };
}

/** Return phrases such as "replicas 1 → 2", which stands for Docker's `replicas.old` and `replicas.new`. */
function describeAttributes(attributes) {
  const names = new Set(Object.keys(attributes).map((key) => key.replace(/\.(old|new)$/, "")));
  return [...names].sort().map((name) => {
    const [before, after] = [attributes[`${name}.old`], attributes[`${name}.new`]];
    const value = attributes[name] ?? (before ? `${before} → ${after ?? "none"}` : after);
    const words = name.endsWith("state") ? value.replaceAll("_", " ") : value;
    return `${LABEL_BY_ATTRIBUTE[name] ?? name} ${words}`.trim();
  });
}
