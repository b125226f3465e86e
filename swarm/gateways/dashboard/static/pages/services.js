// The table of all services, with the unhealthy ones first.

import { addressesOf } from "../applications.js";
import { compareText } from "../format.js";
import { healthOfService, RANK } from "../health.js";
import { html } from "../hooks.js";
import { AddressLinks, Badge, Message, ServiceLink } from "../parts/basics.js";
import { TablePage, usageColumn } from "../parts/table.js";
import { cluster, specOfService } from "../store.js";

const summarize = ({ text, remark }) => `${text}${remark ? " It needs attention." : ""}`;

export const SERVICE_COLUMNS = [
  {
    title: "Name",
    width: "17%",
    value: (row) => row.service.name,
    cell: (row) => html`<${ServiceLink} service=${row.service} />`,
  },
  {
    title: "Tasks",
    width: "8%",
    value: (row) => row.health.running,
    cell: ({ health, service }) =>
      html`<${Badge} level=${health.level}>${health.shouldRun || health.running ? `${health.unknown ? "?" : health.running}/${health.desired}` : service.job ? "job" : "none"}<//>`,
  },
  {
    title: "State",
    value: (row) => row.health.text,
    cell: (row) => html`<${Message} text=${summarize(row.health)} />`,
  },
  { title: "Image", width: "16%", value: (row) => specOfService(row.service).image },
  usageColumn("cpu", "7%"),
  usageColumn("memory", "9%"),
];

const ADDRESSES = {
  title: "Addresses",
  width: "19%",
  value: ({ service }) =>
    [...specOfService(service).urls, ...service.ports.map((port) => port.published)].join(" "),
  cell: ({ service }) => html`<${AddressLinks} addresses=${addressesOf([service])} />`,
};

/** Return the rows for `SERVICE_COLUMNS`. @param {Iterable<import("../store.js").Service>} services */
export const listServices = (services) =>
  [...services]
    .map((service) => ({ id: service.id, service, health: healthOfService(service) }))
    .sort(
      (a, b) => RANK[a.health.level] - RANK[b.health.level] || compareText(a.service.name, b.service.name),
    );

export const ServicesPage = () => html`
  <${TablePage} label="Services" columns=${[...SERVICE_COLUMNS, ADDRESSES]} rows=${listServices(cluster.services.values())}
    usageOf="services" empty="There are no services yet." />
`;
