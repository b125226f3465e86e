// Deploys a Compose file as one change. The user pastes the file, or edits one of a stack's releases.

import { useEffect, useState } from "preact/hooks";
import { html, navigate, useLeaveQuestion } from "../hooks.js";
import { Loading, Notices } from "../parts/basics.js";
import { PlanDialog } from "../parts/plan.js";
import { ask } from "../socket.js";
import { pathOfStack } from "../store.js";

// The server closes the connection if a message is much larger than this.
const FILE_LENGTH_MAX = 300_000;
const EXAMPLE = `services:
  web:
    image: swarm/demo
    ports: ["8080:8000"]
    deploy:
      replicas: 3`;

export function DeployPage() {
  const [name, setName] = useState(new URLSearchParams(location.search).get("name") ?? "");
  const [prune, setPrune] = useState(false);
  return html`
    <h1>Deploy a Compose file</h1>
    <${Editor} label="Paste the file, or drop it here" change=${{ kind: "deploy", name, prune }}>
      <label class="field">Name of the stack
        <input required spellcheck=${false} placeholder="shop" value=${name} onInput=${(event) => setName(event.target.value)} />
      </label>
      <label class="choice"><input type="checkbox" checked=${prune} onChange=${() => setPrune(!prune)} /> Remove the stack's services that aren't in this file</label>
    <//>
  `;
}

export function EditStackPage({ name }) {
  const release = Number(/^\?release=(\d{1,9})$/.exec(location.search)?.[1] ?? 0);
  // The definition is loaded only once, because a second answer would replace the user's edits.
  const [{ text, origin, isWorking, offered, error }, setLoaded] = useState(/** @type {any} */ ({}));
  useEffect(
    () =>
      void ask("Definition", { stack: name, release }).then(setLoaded, ({ message }) =>
        setLoaded({ error: message }),
      ),
    [],
  );
  const path = `${pathOfStack(name)}/edit`;
  const other = release
    ? html`<a href=${path}>Edit the newest release instead</a>`
    : offered > 0 && html`<a href="${path}?release=${offered}">Edit release ${offered} instead</a>`;
  return html`
    <h1>Edit <a href=${pathOfStack(name)}>${name}</a></h1>
    <${Notices} texts=${[error]} />
    ${error && other && html`<p>${other}</p>`}
    ${!text && !error && html`<${Loading} />`}
    ${
      text &&
      html`<${Editor} label="Definition" initial=${text} change=${{ kind: "edit", name, release, loadedText: text }}>
        <p class=${isWorking && !release ? "" : "notice"}>${origin} ${other}</p>
        <p>Only your edits are deployed. Images keep their digests, and settings that aren't shown stay as they are.
          ${" "}Make the same edits in your own file, or its next deployment undoes them.</p>
      <//>`
    }
  `;
}

function Editor({ label, initial = "", change, children }) {
  const [text, setText] = useState(initial);
  const [isPlanning, setPlanning] = useState(false);
  const forgetEdits = useLeaveQuestion(text !== initial);
  const isTooLong = text.length > FILE_LENGTH_MAX;
  const readDropped = async (event) => {
    event.preventDefault();
    setText(await (event.dataTransfer.files[0]?.text() ?? event.dataTransfer.getData("text")));
  };
  return html`
    <form class="deploy" onSubmit=${(event) => (event.preventDefault(), setPlanning(true))}>
      ${children}
      <label class="field">${label}
        <textarea required spellcheck=${false} autocapitalize="off" rows="24" placeholder=${EXAMPLE} value=${text}
          onInput=${(event) => setText(event.target.value)} onDragOver=${(event) => event.preventDefault()} onDrop=${readDropped}></textarea>
      </label>
      ${isTooLong && html`<p class="notice bad">This file is too large for the dashboard. Use <code>swarmctl stack deploy</code>.</p>`}
      <button class="primary" disabled=${isTooLong}>Show the plan</button>
    </form>
    ${
      isPlanning &&
      html`<${PlanDialog} title="Deploy ${change.name}" change=${{ ...change, text }}
      onClose=${() => setPlanning(false)} onDone=${() => (forgetEdits(), navigate(pathOfStack(change.name)))} />`
    }
  `;
}
