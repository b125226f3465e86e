// The table of all stacks, with the unhealthy ones first.

import { useState } from "preact/hooks";
import { addressesOf, listApplications } from "../applications.js";
import { html, navigate } from "../hooks.js";
import { AddressLinks, Badge } from "../parts/basics.js";
import { TablePage } from "../parts/table.js";
import { canDeploy, pathOfStack } from "../store.js";

const COLUMNS = [
  {
    title: "Name",
    width: "20%",
    value: (row) => row.name,
    cell: (row) => html`<a href=${row.id}>${row.name}</a>`,
  },
  {
    title: "State",
    width: "13%",
    value: ({ status }) => status.word,
    cell: ({ status }) => html`<${Badge} level=${status.level}>${status.word}<//>`,
  },
  { title: "Details", value: ({ status }) => status.text },
  {
    title: "Addresses",
    width: "28%",
    value: (row) =>
      addressesOf(row.services)
        .map((address) => address.text)
        .join(" "),
    cell: (row) => html`<${AddressLinks} addresses=${addressesOf(row.services)} />`,
  },
  { title: "Services", width: "9%", value: (row) => row.services.length },
];

export const StacksPage = () => html`
  <${TablePage} label="Stacks" columns=${COLUMNS} rows=${listApplications().filter((one) => one.isStack)} empty="There are no stacks yet.">
    ${canDeploy() && html`<button class="primary" onClick=${() => navigate("/deploy")}>Deploy a Compose file</button>`}
  <//>
  ${canDeploy() && html`<${RemovedStackForm} />`}
`;

/** Only the backup target knows a stack whose volumes are gone too, so the user names it. */
function RemovedStackForm() {
  const [name, setName] = useState("");
  return html`
    <details>
      <summary>Restore a removed stack</summary>
      <form onSubmit=${(event) => (event.preventDefault(), navigate(pathOfStack(name)))}>
        <input required pattern="[a-zA-Z0-9][\\w.\\-]*" spellcheck=${false} autocapitalize="off" aria-label="Name of the removed stack"
          placeholder="Name of the stack" value=${name} onInput=${(event) => setName(event.target.value.trim())} />${" "}
        <button>Find its backups</button>
      </form>
    </details>
  `;
}
