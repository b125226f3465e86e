// An application is a stack, or a service outside any stack. This says whether it is up, and where.

import { compareText, count, listWords } from "./format.js";
import { describeUnknown, healthOfService, RANK } from "./health.js";
import {
  cluster,
  hasAddress,
  isRunning,
  pathOfService,
  pathOfStack,
  shortName,
  specOfService,
  tasksOfService,
} from "./store.js";

/**
 * @typedef {import("./store.js").Service} Service
 * @typedef {import("./health.js").Health & {word: string, isUnknown?: boolean}} Status
 * @typedef {{id: string, name: string, isStack: boolean, services: Service[], status: Status}} Application
 * @typedef {{text: string, url: string, domain: string, service: Service}} Address `url` may be "".
 */

const SERVICES_NAMED = 3;
// A link to these ports would be of no use, because their servers don't speak HTTP.
const NOT_HTTP = new Set(["22", "25", "53", "587", "1883", "3306", "5432", "5672", "6379", "27017"]);
const HTTPS = new Set(["443", "8443"]);

/** Return all applications with the unhealthy ones first, except containers that have ended. */
export function listApplications() {
  const found = [];
  for (const [stack, services] of Map.groupBy(cluster.services.values(), (one) => specOfService(one).stack)) {
    if (stack) found.push({ id: pathOfStack(stack), name: stack, isStack: true, services });
    for (const one of stack ? [] : services.filter(isWorthListing))
      found.push({ id: pathOfService(one), name: one.name, isStack: false, services: [one] });
  }
  return found
    .map((one) => ({ ...one, status: statusOf(one.services) }))
    .sort((a, b) => RANK[a.status.level] - RANK[b.status.level] || compareText(a.name, b.name));
}

const isWorthListing = (service) =>
  !specOfService(service).isContainer || healthOfService(service).running > 0;

/** Say whether the services together are up, and which of them need a look. @returns {Status} */
export function statusOf(/** @type {Service[]} */ services) {
  // A job or a migration is meant to end, so the application is up without it.
  const awaited = new Set(services.flatMap((service) => specOfService(service).awaits));
  const lasting = services.filter((one) => !awaited.has(one.name) && healthOfService(one).shouldRun);
  const down = lasting.filter((one) => !healthOfService(one).serves);
  const rank = (service) => RANK[healthOfService(service).level] - Number(down.includes(service));
  const unwell = services.filter((one) => rank(one) < RANK.good).sort((a, b) => rank(a) - rank(b));
  const clauses = unwell.map((one) => `${shortName(one)} ${describeState(one, down.includes(one))}`);
  const running = services.reduce((sum, one) => sum + healthOfService(one).running, 0);
  const text = unwell.length
    ? `${listWords(clauses, SERVICES_NAMED)}.`
    : (!running && services.length === 1 && services[0].schedule) ||
      `${count(running, "task")} ${running === 1 ? "is" : "are"} running.`;
  const broken = services.filter((one) => healthOfService(one).isSiteDown);
  if (broken.length) {
    const sites = listWords(
      broken.flatMap((one) => specOfService(one).urls),
      SERVICES_NAMED,
    );
    const isPartly = services.some((one) => specOfService(one).urls.length && !broken.includes(one));
    return {
      level: "bad",
      word: isPartly ? "Partly down" : "Down",
      text: `Visitors get errors from ${sites}.`,
    };
  }
  // A service that waits for a broken one won't start by itself.
  const isBad = (service) => healthOfService(service).level === "bad";
  // Visitors reach only the services with an address. A database that runs is of no use to them.
  const servers = services.filter(hasAddress);
  const answers = (servers.length ? servers : lasting).some((one) => healthOfService(one).serves);
  if (down.some((one) => isBad(one) || (one.isHeld && services.some(isBad))))
    return { level: "bad", word: answers ? "Partly down" : "Down", text };
  const deaf = services.filter((one) => healthOfService(one).closedPort);
  if (deaf.length) {
    const isMute = (one) => deaf.includes(one) && isBad(one);
    const word = servers.every(isMute) ? "Down" : "Partly down";
    return { level: deaf.some(isBad) ? "bad" : "busy", word, text };
  }
  const unknown = services.reduce((sum, one) => sum + healthOfService(one).unknown, 0);
  if (unknown)
    return { level: "busy", word: "Unknown", text: describeUnknown(unknown, running), isUnknown: true };
  if (down.length) return { level: "busy", word: "Starting", text };
  const isScheduled = services.some((one) => one.job?.nextAt);
  const isFine = lasting.length || servers.length ? answers : isScheduled;
  const level = unwell.length ? "busy" : isFine ? "good" : "ended";
  if (lasting.length) return { level, word: answers ? "Up" : "Partly idle", text };
  return { level, word: running ? "Working" : isFine ? "Scheduled" : "Idle", text };
}

function describeState(/** @type {Service} */ service, isDown) {
  const { level, running, unknown, desired, shouldRun, failure, closedPort } = healthOfService(service);
  if (service.isHeld) return "waits for other services";
  if (isDown) return level === "bad" ? "isn't working" : "is starting";
  if (service.updateState.endsWith("paused")) return "has a paused update";
  if (closedPort) return "doesn't listen on a published port";
  if (failure || service.scheduleProblem) return "has failed";
  if (unknown) return "is in an unknown state";
  if (service.canary) return "has a canary";
  if (service.updateState === "updating") return "is being updated";
  if (service.updateState.startsWith("rollback") && !service.previousRevision) return "was rolled back";
  if (shouldRun && running < desired) return `runs ${running} of ${count(desired, "task")}`;
  return shouldRun || level === "bad" ? "needs attention" : "is working";
}

/** Return the domains of the services, and then their published ports. @returns {Address[]} */
export function addressesOf(/** @type {Service[]} */ services) {
  const domains = services.flatMap((service) =>
    specOfService(service).urls.map((url) => {
      const domain = url.startsWith("https:") ? url.split("/")[2] : "";
      return { text: url.replace(/^http:\/\//, ""), url, domain, service };
    }),
  );
  const ports = services.flatMap((service) => service.ports.map((port) => addressOfPort(service, port)));
  return [...domains, ...ports];
}

/** @param {Service} service @param {import("./store.js").Port} port @returns {Address} */
function addressOfPort(service, { published, target, protocol, hostIp, isHostMode }) {
  const nodes = isHostMode
    ? tasksOfService(service.id)
        .filter(isRunning)
        .map((task) => cluster.nodes.get(task.nodeId))
    : cluster.nodes.values();
  const host = hostIp || chooseAddress(nodes);
  const text = `${host.includes(":") ? `[${host}]` : host || "*"}:${published}`;
  const isWeb = host && protocol === "tcp" && !published.includes("-") && !NOT_HTTP.has(target);
  const url = isWeb ? `${HTTPS.has(target) ? "https" : "http"}://${text}` : "";
  return { text: protocol === "tcp" ? text : `${text}/${protocol}`, url, domain: "", service };
}

/** Return the address of a node that is ready. The browser is known to reach the dashboard's own. */
function chooseAddress(nodes) {
  const addresses = [...nodes].filter((node) => node?.state === "ready").map((node) => node.address);
  return addresses.includes(location.hostname) ? location.hostname : (addresses.sort()[0] ?? "");
}
