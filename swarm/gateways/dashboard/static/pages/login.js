// Asks for a user's token. The server keeps only the token's id, and the page keeps nothing of it.

import { useState } from "preact/hooks";
import { html } from "../hooks.js";
import { Message } from "../parts/basics.js";
import { logIn } from "../socket.js";

export function LoginPage({ reason }) {
  const [error, setError] = useState("");
  const [isWaiting, setWaiting] = useState(false);
  const submit = async (event) => {
    event.preventDefault();
    setWaiting(true);
    await logIn(event.target.token.value).catch((failure) => setError(failure.message));
    setWaiting(false);
  };
  // Without HTTPS, the token would cross the network in the clear before the server could refuse it.
  const form = isSecureContext
    ? html`
      <form onSubmit=${submit}>
        <label class="field">Your token
          <input name="token" type="password" required autofocus autocomplete="current-password" placeholder="SWMUSR-1-…" />
        </label>
        ${error && html`<p class="notice bad" role="alert"><${Message} text=${error} /></p>`}
        <button class="primary" disabled=${isWaiting}>Log in</button>
      </form>
      <p class="quiet">An admin can give you a token with <code>swarmctl user create</code>.</p>`
    : html`<p class="notice bad">You can log in only over HTTPS. Open the address with https://.</p>`;
  return html`
    <main class="login">
      <h1><img src="/static/icon.svg" alt="" width="22" height="22" /> Log in to swarm</h1>
      <p role="status"><${Message} text=${reason} /></p>
      ${form}
      <p class="quiet">If you came by a link, run <code>swarmctl ui</code> again. Each link works only once.</p>
    </main>
  `;
}
