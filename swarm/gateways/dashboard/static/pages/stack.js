// One stack: its addresses, canaries, standbys, services, jobs, volumes, backups and releases.

import { addressesOf, statusOf } from "../applications.js";
import { html, navigate } from "../hooks.js";
import { RestoreOffer, StackBackups, useTransfers } from "../parts/backups.js";
import { AddressLinks, Badge, Message, NotFound, Problems, ServiceLink, Summary } from "../parts/basics.js";
import { Canaries } from "../parts/canaries.js";
import { Releases } from "../parts/history.js";
import { Job } from "../parts/job.js";
import { Standbys } from "../parts/standbys.js";
import { Table } from "../parts/table.js";
import { MEASURED_MAX, UsageCharts } from "../parts/usage.js";
import { Verdict } from "../parts/verdict.js";
import { date, sentence } from "../format.js";
import {
  canChangeStack,
  cluster,
  isOwnStack,
  now,
  pathOfStack,
  servicesOfStack,
  specOfService,
} from "../store.js";
import { listServices, SERVICE_COLUMNS } from "./services.js";
import { useVolumesOf, VolumesSection } from "./volumes.js";

const ADDRESS_COLUMNS = [
  { title: "Address", width: "34%", cell: (address) => html`<${AddressLinks} addresses=${[address]} />` },
  { title: "Service", width: "20%", cell: ({ service }) => html`<${ServiceLink} service=${service} />` },
  { title: "Certificate", cell: ({ domain }) => domain && html`<${Certificate} domain=${domain} />` },
];

export function StackPage({ name }) {
  const services = servicesOfStack(name);
  const volumes = useVolumesOf(services, name);
  const transfers = useTransfers(name);
  if (!services.length)
    return html`<${RemovedStack} name=${name} volumes=${volumes} transfers=${transfers} />`;
  const status = statusOf(services),
    ids = services.map((service) => service.id);
  const addresses = addressesOf(services).map((address, id) => ({ ...address, id }));
  const jobs = services.filter((service) => service.job);
  const hasData = volumes.own.length > 0 || services.some((service) => specOfService(service).writesData);
  // A canary and a standby have their own boxes, with their buttons.
  const problems = (cluster.problems ?? []).filter(
    (problem) => ids.includes(problem.subjectId) && !/^(canary|standby):/.test(problem.id),
  );
  const rows = listServices(services).map((row) =>
    row.health.level === "bad"
      ? { ...row, health: { ...row.health, text: "It needs attention. See above." } }
      : row,
  );
  const addressColumns = addresses.some((one) => one.domain) ? ADDRESS_COLUMNS : ADDRESS_COLUMNS.slice(0, -1);
  return html`
    <div class="heading">
      <h1>${name}</h1>
      ${isOwnStack(name) && html`<a href="${pathOfStack(name)}/logs">Logs</a>`}
      ${isOwnStack(name) && cluster.user.hasAudit && html`<a href="/audit?stack=${encodeURIComponent(name)}">Audit log</a>`}
      ${canChangeStack(name) && html`<button onClick=${() => navigate(`${pathOfStack(name)}/edit`)}>Edit</button>`}
    </div>
    <${Verdict} key=${name} stack=${name} status=${status} version=${transfers.rows.map((one) => one.endedAt)} />
    <${Canaries} services=${services} stack=${name} />
    <${Standbys} stack=${name} volumes=${volumes.own} />
    ${problems.length > 0 && html`<section><h2>Needs attention</h2><${Problems} problems=${problems} showsLogs=${isOwnStack(name)} /></section>`}
    <${RestoreOffer} stack=${name} volumes=${volumes.own} />
    <section>
      <h2>Addresses</h2>
      <${Table} label="Addresses" columns=${addressColumns} rows=${addresses} empty="This stack publishes no port and has no domain." />
    </section>
    <section>
      <h2>Services</h2>
      <${Table} label="Services" columns=${SERVICE_COLUMNS} rows=${rows} usageOf="services" />
      ${ids.length <= MEASURED_MAX && html`<${UsageCharts} services=${ids} />`}
    </section>
    ${jobs.length > 0 && html`<section><h2>Scheduled jobs</h2>${jobs.map((job) => html`<${Job} key=${job.id} service=${job} />`)}</section>`}
    <${VolumesSection} ...${volumes} />
    ${hasData && isOwnStack(name) && html`<${StackBackups} key=${name} stack=${name} transfers=${transfers} />`}
    ${
      isOwnStack(name)
        ? html`<section><${Releases} stack=${name} services=${services} /></section>`
        : html`<p class="quiet">Only admins and the users of this stack see its errors, logs and releases.</p>`
    }
  `;
}

/** The cluster doesn't remember a removed stack, but its volumes and backups may be left. */
function RemovedStack({ name, volumes, transfers }) {
  if (!isOwnStack(name)) return html`<${NotFound} name=${name} />`;
  return html`
    <div class="heading">
      <h1>${name}</h1>
      ${canChangeStack(name) && html`<button onClick=${() => navigate(`/deploy?name=${encodeURIComponent(name)}`)}>Deploy a Compose file</button>`}
    </div>
    <${Summary} health=${{ level: "ended", text: "This stack was removed, or has never been deployed." }}>
      <p class="detail">To bring it back with its data, restore a backup if its volumes are gone. Then deploy its Compose file.</p>
    <//>
    <${VolumesSection} ...${volumes} />
    <${StackBackups} stack=${name} transfers=${transfers} isRemoved />
  `;
}

function Certificate({ domain }) {
  const found = [...cluster.configs.values()].find((one) => one.certificate?.domain === domain)?.certificate;
  if (!found) return html`<span class="quiet">The cluster has ordered no certificate for this domain.</span>`;
  const { validUntil, remark, state } = found;
  const [level, word] =
    validUntil > now()
      ? [state === "failed" ? "busy" : "good", `Valid until ${date(validUntil)}`]
      : [state === "ordering" ? "busy" : "bad", validUntil ? `Expired on ${date(validUntil)}` : "None yet"];
  return html`<${Badge} level=${level}>${word}<//> ${remark && html`<${Message} text=${sentence(remark)} />`}`;
}
