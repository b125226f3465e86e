// What has happened during the last hour. New rows appear at the top.

import { useState } from "preact/hooks";
import { compareText, dateAndTime, sentence, timeOfDay } from "../format.js";
import { html, useRows } from "../hooks.js";
import { Badge } from "../parts/basics.js";
import { TablePage } from "../parts/table.js";
import { cluster, now } from "../store.js";

const PAST_MS = 3_600_000;
const LEVEL_BY_ACTION = { running: "good", failed: "bad", rejected: "bad", orphaned: "bad" };

const NOUN_BY_CONDITION = {
  disk: "a full disk",
  memory: "low memory",
  clock: "a wrong clock",
  shutdown: "a shutdown",
};

/**
 * Maps an attribute to a function that returns its sentences. That gets the value, the value before
 * the event, and all attributes. The order here is the order in a row.
 * @type {Record<string, (value: string, before: string, all: Record<string, string>) => string | string[]>}
 */
const DESCRIBER_BY_ATTRIBUTE = {
  kind: (kind, _, { to }) => (to ? `${kind} to ${to}` : kind),
  to: () => "",
  backup: (id) => `The backup's id is ${id}`,
  // The schedule's sentence has the run's number and state, but only the stack's users see it.
  run: (number, _, { runstate, schedule }) =>
    schedule ? "" : `Run ${number} ${{ running: "started", stopped: "was stopped" }[runstate] ?? runstate}`,
  runstate: () => "",
  schedule: (text) => text,
  updatestate: (state, before) => describeChange("update", state, before).replaceAll("_", " "),
  pending: (reason) => (reason ? `Tasks wait: ${reason}` : "No task waits for a node any longer"),
  condition: (kinds, before) => [
    ...nameConditions(kinds, before).map((noun) => `It reports ${noun}`),
    ...nameConditions(before, kinds).map((noun) => `It no longer reports ${noun}`),
  ],
  blocked: (isBlocked) => (isBlocked ? "It gets no new tasks" : "No fault keeps new tasks away any longer"),
  quarantine: (reason) => (reason ? `It is ${reason}` : "Its quarantine has ended"),
  reason: (reason) => `The reason is ${reason}`,
  // Docker's words for a failed task only repeat the exit code.
  error: (text, _, { exitCode }) =>
    text === `task: non-zero exit (${exitCode})` ? "" : text.replace(/^task: /, ""),
  exitCode: (code) => `Exit code ${code}`,
  warning: (text) => text,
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
  const repeats = count && `${Number(count).toLocaleString("en")} times since ${dateAndTime(first)}`;
  return {
    id: rowsMade++,
    at: atNs / 1e6,
    kind,
    action,
    name,
    service: kind === "service" ? name : service,
    node: kind === "node" ? name : node,
    details: [...describeAttributes(others), repeats]
      .filter(Boolean)
      .map((text) => sentence(text[0].toUpperCase() + text.slice(1)))
      .join(" "),
  };
}

/** Return sentences about the attributes. Docker writes a change as `replicas.old` and `replicas.new`. */
function describeAttributes(attributes) {
  const names = new Set(Object.keys(attributes).map((key) => key.replace(/\.(old|new)$/, "")));
  const known = Object.keys(DESCRIBER_BY_ATTRIBUTE).filter((name) => names.has(name));
  const others = [...names].filter((name) => !known.includes(name)).sort();
  return [...others, ...known].flatMap((name) => {
    const value = attributes[name] ?? attributes[`${name}.new`] ?? "";
    const before = attributes[`${name}.old`] ?? "";
    return DESCRIBER_BY_ATTRIBUTE[name]?.(value, before, attributes) ?? describeChange(name, value, before);
  });
}

const describeChange = (label, value, before) =>
  `${label} ${before ? `${before} → ${value || "none"}` : value}`;

/** Name the conditions that are only in the first of two lists such as "disk,network". */
function nameConditions(kinds, otherKinds) {
  return kinds
    .split(",")
    .filter((kind) => kind && !otherKinds.split(",").includes(kind))
    .map((kind) => NOUN_BY_CONDITION[kind] ?? `a ${kind} fault`);
}
