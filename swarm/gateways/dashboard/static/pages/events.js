// What has happened during the last hour, and who has done what. New rows appear at the top.

import { useRef, useState } from "preact/hooks";
import { compareText, matches, pairs, timeOfDay } from "../format.js";
import { html, useStream } from "../hooks.js";
import { Badge, Filter } from "../parts/basics.js";
import { Table } from "../parts/table.js";
import { cluster, now } from "../store.js";

const PAST_MS = 3_600_000;
// Older events are dropped, so that the page can stay open for days.
const EVENTS_KEPT = 5000;
const LEVEL_BY_ACTION = { running: "good", failed: "bad", rejected: "bad", orphaned: "bad" };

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

const AUDIT_COLUMNS = [
  COLUMNS[0],
  { title: "User", width: "13%", value: (record) => record.User },
  { title: "From", width: "12%", value: (record) => record.From },
  { title: "Action", width: "13%", value: (record) => record.Action },
  {
    title: "Result",
    width: "11%",
    value: (record) => record.Result,
    cell: ({ Result, Count }) =>
      html`<${Badge} level=${Result === "ok" ? "good" : "bad"}>${Result}${Count > 1 && ` ×${Count}`}<//>`,
  },
  { title: "Details", value: (record) => record.Details },
];

export function EventsPage() {
  const query = new URLSearchParams(location.search);
  const [service, setService] = useState(query.get("service") ?? "");
  const [node, setNode] = useState(query.get("node") ?? "");
  const [search, setSearch] = useState("");
  const [sinceNs] = useState(`${Math.round(now() - PAST_MS)}000000`);
  const [events, error] = useRows("Events", { sinceNs }, (batch) => (batch.events ?? []).map(toRow));
  const rows = events.filter(
    (event) =>
      (!service || event.service === service) &&
      (!node || event.node === node) &&
      (!search || matches(Object.values(event).join(" "), search)),
  );
  return html`
    <div class="heading">
      <h1>Events</h1>
      <${Choice} noun="services" objects=${cluster.services} value=${service} onChange=${setService} />
      <${Choice} noun="nodes" objects=${cluster.nodes} value=${node} onChange=${setNode} />
      <${Filter} label="Search the events" value=${search} onInput=${setSearch} />
    </div>
    ${error && html`<p class="notice">${error}</p>`}
    <${Table} label="Events" columns=${COLUMNS} rows=${rows} empty="There are no such events in the last hour." />
    ${cluster.user.hasAudit && html`<${AuditLog} sinceNs=${sinceNs} words=${[service, node, search]} />`}
  `;
}

/** The audit records that contain all of `words`. */
function AuditLog({ sinceNs, words }) {
  const [records, error] = useRows("Audit", { sinceNs }, (batch) =>
    batch.records.map((record) => ({ ...record, id: record.Number, at: Date.parse(record.Time) })),
  );
  const rows = records.filter((record) => {
    const text = AUDIT_COLUMNS.slice(1)
      .map((column) => column.value(record))
      .join(" ");
    return words.every((word) => !word || matches(text, word));
  });
  return html`
    <section>
      <h2>Audit log</h2>
      ${error && html`<p class="notice">${error}</p>`}
      <${Table} label="Audit log" columns=${AUDIT_COLUMNS} rows=${rows} empty="There are no such records in the last hour." />
    </section>
  `;
}

/**
 * Return the rows of a stream, newest first, and its error.
 * @returns {[any[], string]}
 */
function useRows(method, request, toRows) {
  // New rows needn't trigger a render, because the whole page is rendered once a second.
  const rows = useRef(/** @type {any[]} */ ([]));
  const addRows = (batch) =>
    (rows.current = [...toRows(batch).reverse(), ...rows.current].slice(0, EVENTS_KEPT));
  const error = useStream(method, request, addRows, () => (rows.current = []));
  return [rows.current, error];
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
    details: [repeats, pairs(others)].filter(Boolean).join(", "),
  };
}
