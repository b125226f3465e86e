// Who has changed what, newest first. The address can name a user or a stack.

import { useState } from "preact/hooks";
import { dateAndTime, removeDigests } from "../format.js";
import { html, useRows } from "../hooks.js";
import { Badge, DigestsChoice } from "../parts/basics.js";
import { TablePage } from "../parts/table.js";

// The results "ok" and "started" don't say how the work has ended, so they have no colour.
const LEVEL_BY_RESULT = { succeeded: "good", failed: "bad", refused: "bad" };

const COLUMNS = [
  { title: "Time", width: "14%", value: (record) => record.at, cell: (record) => dateAndTime(record.at) },
  { title: "User", width: "13%", value: (record) => record.User },
  { title: "From", width: "11%", value: (record) => record.From },
  { title: "Action", width: "13%", value: (record) => record.Action },
  {
    title: "Result",
    width: "10%",
    value: (record) => record.Result,
    cell: ({ Result, Count }) =>
      html`<${Badge} level=${LEVEL_BY_RESULT[Result] ?? "ended"}>${Result}${Count > 1 && ` ×${Count}`}<//>`,
  },
];

export function AuditPage() {
  const [showsDigests, setShowsDigests] = useState(false);
  const details = {
    title: "Details",
    value: ({ Details }) => (showsDigests ? Details : removeDigests(Details)),
  };
  const query = new URLSearchParams(location.search);
  const [user, stack] = [query.get("user") ?? "", query.get("stack") ?? ""];
  const [records, error] = useRows(
    "Audit",
    { user, stack },
    (batch) => batch.records.map((record) => ({ ...record, id: record.Number, at: Date.parse(record.Time) })),
    (batch) => !batch.records.length,
  );
  return html`
    <${TablePage} label="Audit log" columns=${[...COLUMNS, details]} rows=${records} notices=${[error]} empty="There are no records.">
      ${(user || stack) && html`<span>Only ${user ? `user ${user}` : `stack ${stack}`}. <a href="/audit">Show all</a></span>`}
      <${DigestsChoice} checked=${showsDigests} onChange=${setShowsDigests} />
    <//>
    <p class="quiet">This page has the newest 5,000 records. Use <code>swarmctl audit</code> for older ones.</p>
  `;
}
