// The logs of a stack or a service, on a page that has nothing else.

import { html } from "../hooks.js";
import { NotFound } from "../parts/basics.js";
import { Logs } from "../parts/logs.js";
import { findService, pathOfService, pathOfStack, servicesOfStack } from "../store.js";

export const StackLogsPage = ({ name }) =>
  html`<${LogsPage} name=${name} path=${pathOfStack(name)} services=${servicesOfStack(name)} />`;

export function ServiceLogsPage({ name }) {
  const service = findService(name);
  return html`<${LogsPage} name=${name} path=${service && pathOfService(service)} services=${service ? [service] : []} />`;
}

const LogsPage = ({ name, path, services }) =>
  services.length
    ? html`<h1><a href=${path}>${name}</a></h1><section class="logs-page"><${Logs} services=${services} /></section>`
    : html`<${NotFound} name=${name} />`;
