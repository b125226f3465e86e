// The users with their rights and tokens, for admins.

import { ago, compareText, date } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { Badge } from "../parts/basics.js";
import { TablePage } from "../parts/table.js";
import { now } from "../store.js";

const COLUMNS = [
  { title: "Name", width: "14%", value: (user) => user.name },
  { title: "Rights", width: "26%", value: (user) => user.rights },
  {
    title: "Tokens",
    value: (user) => user.tokens.map((token) => `${token.id} ${token.description}`).join(" "),
    cell: ({ tokens }) => (tokens.length ? tokens.map((token) => html`<${Token} ...${token} />`) : "none"),
  },
  { title: "Created", width: "10%", value: (user) => -user.createdAt, cell: (user) => ago(user.createdAt) },
  {
    title: "Activity",
    width: "10%",
    cell: ({ name }) =>
      html`<a href="/audit?user=${encodeURIComponent(name)}" aria-label="Audit log of ${name}">Audit log</a>`,
  },
];

const Token = ({ id, description, expiresAt }) => html`
  <p>
    <${Badge} level=${expiresAt > now() ? "good" : "ended"}>${expiresAt > now() ? "valid until" : "expired on"} ${date(expiresAt)}<//>
    ${" "}${description} <code class="quiet">${id.slice(0, 12)}</code>
  </p>
`;

export function UsersPage() {
  const { answer, failure } = usePolled("Users");
  const rows = answer?.users.toSorted((a, b) => compareText(a.name, b.name));
  return html`
    <${TablePage} label="Users" columns=${COLUMNS} rows=${rows} notices=${[failure?.message]} empty="There are no users yet." />
    <p class="quiet">Add a user with <code>swarmctl user create</code>. Root on a manager is an admin without being a user.</p>
  `;
}
