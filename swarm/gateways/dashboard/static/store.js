// The page's copy of the cluster. swarm/gateways/dashboard/rows.py makes the rows. Times are Unix milliseconds.

import { compareText } from "./format.js";
import { connect, open } from "./socket.js";

/**
 * @typedef {{id: string, name: string, role: string, state: string, availability: string,
 *   address: string, runtime: string, nanoCpus: number, memoryBytes: number,
 *   labels: Record<string, string>, changedAt: number, quarantine: string, conditions: string[],
 *   conditionKinds: string[], isBlocked: boolean, isUnconfirmed?: boolean}} Node
 * @typedef {{published: string, target: string, protocol: string, hostIp: string, isHostMode: boolean}} Port
 * @typedef {{number: number, state: string, startedAt: number, endedAt: number, reason: string}} Run
 * @typedef {{expression: string, timezone: string, nextAt: number, runs: Run[]}} Job
 * @typedef {{id: string, name: string, revision: number, taskRevision: number,
 *   scaledReplicas: number, autoscaling: string,
 *   previousRevision: number, ports: Port[], pending: string, pendingAdvice: string, isHeld: boolean,
 *   isIdle: boolean, schedule: string, scheduleProblem: string, job: Job | null, hasCanary: boolean,
 *   canary: string, updateState: string, updateStartedAt: number, updateCompletedAt: number}} Service
 * @typedef {{stack: string, image: string, mode: string, isContainer: boolean, writesData: boolean, replicas: number,
 *   digest: string, urls: string[], uses: string[], awaits: string[],
 *   nanoCpus: number, memoryBytes: number, monitorMs: number, createdAt: number}} Spec
 * @typedef {{id: string, serviceId: string, slot: number, nodeId: string, revision: number,
 *   state: string, desiredState: string, createdAt: number, runningAt: number, changedAt: number,
 *   error: string, failures: number, run: number, isUnhealthy: boolean, volumes: string[]}} Task
 * @typedef {{id: string, name: string, subnet: string, options: string[]}} Network
 * @typedef {{id: string, name: string, stack: string, createdAt: number, author: string, isOfCertificates: boolean,
 *   certificate: {domain: string, validUntil: number, remark: string, state: string} | null}} SecretOrConfig
 * @typedef {{id: string, name: string, isVoter: boolean, isReachable: boolean, role: string,
 *   hasAnswered: boolean, commitIndex: number, appliedIndex: number, silentMs: number}} Manager
 * @typedef {{at: number, managers: Manager[], leader: string, leaders: [number, string][]}} Report
 * @typedef {{id: string, subjectId: string, causeId: string, taskId: string, changedTaskIds: string[],
 *   text: string, isWarning: boolean}} Problem
 * @typedef {{serviceId: string, text: string, staysDown: boolean, needsRestore: boolean, failsOver: boolean,
 *   needsConfirmation: boolean, isAccepted: boolean}} Finding
 * @typedef {{startedAt: number, lossesPlanned: number, losses: {nodeId: string, findings: Finding[]}[]}} Drill
 * @typedef {{name: string, role: string, stacks: string[], hasAudit: boolean}} User
 * @typedef {{hasNewNodes: boolean, hasNewProblems: boolean, nodeIds: Set<string>, serviceIds: Set<string>,
 *   moves: {task: Task, fromNodeId: string}[]}} Change
 */

const TERMINAL_STATES = new Set(["complete", "shutdown", "failed", "rejected", "remove", "orphaned"]);
/** @type {Spec} */
const NO_SPEC = {
  stack: "",
  image: "",
  digest: "",
  urls: [],
  uses: [],
  awaits: [],
  mode: "",
  isContainer: false,
  writesData: false,
  replicas: 0,
  nanoCpus: 0,
  memoryBytes: 0,
  monitorMs: 0,
  createdAt: 0,
};

export const cluster = {
  /** @type {Map<string, Node>} */ nodes: new Map(),
  /** @type {Map<string, Service>} */ services: new Map(),
  /** @type {Map<string, Task>} */ tasks: new Map(),
  /** @type {Map<string, Network>} */ networks: new Map(),
  /** @type {Map<string, SecretOrConfig>} */ secrets: new Map(),
  /** @type {Map<string, SecretOrConfig>} */ configs: new Map(),
  /** @type {Report | null} */ report: null,
  /** @type {Problem[] | null} */ problems: null,
  /** @type {Drill | null} */ drill: null,
  /** @type {import("./socket.js").Visitor} */ visitor: { name: "", canLogOut: false, grafana: "" },
  /** @type {User} */ user: { name: "", role: "", stacks: [], hasAudit: false },
  // Says why the person must log in, if they must.
  loginReason: "",
  isConnected: false,
  // False until the server has had all rows. Before that, an empty list means nothing.
  isListed: false,
  // Says why the rows may be out of date.
  problem: "",
};

/** @type {Map<string, Spec>} */
const specByRevision = new Map();
/** @type {Map<string, Set<Task>>} */
const tasksByService = new Map();
/** @type {Map<string, Set<Task>>} */
const liveTasksByNode = new Map();
/** @type {Map<string, Node>} */
const nodeByName = new Map();
/** @type {Set<(change: Change) => void>} */
const listeners = new Set();
let clockOffsetMs = 0;

/** Connect to the server and keep `cluster` up to date. */
export function start() {
  const onChange = (visitor) => {
    cluster.isConnected = visitor !== null;
    if (visitor) {
      cluster.visitor = visitor;
      open("Watch", {}, applyMessage).ended.catch(() => {});
    } else {
      const problem =
        "The dashboard's server doesn't answer. Run `swarmctl ui`, and open the link that it prints.";
      applyMessage({ isComplete: false, tables: { cluster: { problem } } });
    }
  };
  connect(onChange, (reason) => {
    Object.assign(cluster, { loginReason: reason, report: null, problems: null, drill: null });
    applyMessage({ isComplete: true, tables: {} });
  });
}

/**
 * Call `listener` after each change, until the returned function is called.
 * @param {(change: Change) => void} listener
 */
export function subscribe(listener) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

/** Return the server's time, because this machine's clock may be wrong. */
export const now = () => Date.now() + clockOffsetMs;

export const tasksOfService = (id) => [...(tasksByService.get(id) ?? [])];

/** Return the tasks on a node that haven't ended, except those that were given up because it is down. */
export function tasksOfNode(id) {
  const tasks = [...(liveTasksByNode.get(id) ?? [])];
  return isDown(id) ? tasks.filter(isDesired) : tasks;
}

export const countTasksOfNode = (id) => liveTasksByNode.get(id)?.size ?? 0;

/** @param {Service} service */
export const specOfService = (service) => specOf(service.id, service.revision);

export const hasAddress = (/** @type {Service} */ service) =>
  service.ports.length + specOfService(service).urls.length > 0;

const specOf = (serviceId, revision) => specByRevision.get(`${serviceId}.${revision}`) ?? NO_SPEC;

/** Return the stored revisions of all services. */
export const listRevisions = () =>
  [...specByRevision].map(([id, spec]) => ({
    serviceId: id.split(".")[0],
    revision: Number(id.split(".")[1]),
    spec,
  }));

export const servicesOfStack = (stack) =>
  [...cluster.services.values()].filter((service) => specOfService(service).stack === stack);

/** Return networks, secrets or configs by name, each with the services that use it as `users`. */
export function listWithUsers(objects) {
  const uses = [...cluster.services.values()].flatMap((service) =>
    [...new Set(specOfService(service).uses)].map((id) => ({ id, service })),
  );
  const usesById = Map.groupBy(uses, (use) => use.id);
  return [...objects.values()]
    .map((one) => ({ ...one, users: (usesById.get(one.id) ?? []).map((use) => use.service) }))
    .sort((a, b) => compareText(a.name, b.name));
}

/** Return the CPUs and memory that the tasks on a node have reserved. */
export function reservedOn(nodeId) {
  const reserved = { nanoCpus: 0, memoryBytes: 0 };
  for (const task of tasksOfNode(nodeId)) {
    const spec = specOf(task.serviceId, task.revision);
    reserved.nanoCpus += spec.nanoCpus;
    reserved.memoryBytes += spec.memoryBytes;
  }
  return reserved;
}

// These only choose which buttons are shown. The managers decide what is allowed.
export const isAdmin = () => cluster.user.role === "admin";
export const canDeploy = () => isAdmin() || cluster.user.role === "deployer";
export const canChange = (serviceId) => canDeploy() && isOwn(serviceId);
export const canChangeStack = (stack) => canDeploy() && isOwnStack(stack);
export const isOwnStack = (stack) =>
  isAdmin() ||
  cluster.user.stacks.some((own) =>
    own.endsWith("*") ? stack?.startsWith(own.slice(0, -1)) : stack === own,
  );

/** Return true if the person may see a service's errors, logs and history. */
export function isOwn(serviceId) {
  const service = cluster.services.get(serviceId);
  return isOwnStack(service && (specOfService(service).stack || service.name.match(/^([^_]+)_/)?.[1]));
}

export const findService = (name) => [...cluster.services.values()].find((s) => s.name === name);
export const findNode = (reference) => cluster.nodes.get(reference) ?? nodeByName.get(reference);

/** @param {Service} service */
export const pathOfService = (service) => `/services/${encodeURIComponent(service.name)}`;

export const pathOfStack = (stack) => `/stacks/${encodeURIComponent(stack)}`;

/** Return a service's name without its stack, so that "shop_web" becomes "web". */
export function shortName(/** @type {Service} */ service) {
  const prefix = `${specOfService(service).stack}_`;
  return service.name.startsWith(prefix) ? service.name.slice(prefix.length) : service.name;
}

/** Return the address of a node's page. If two nodes have the same name, one of them uses its id. */
export const pathOfNode = (/** @type {Node} */ node) =>
  `/nodes/${encodeURIComponent(nodeByName.get(node.name) === node ? node.name : node.id)}`;

export const roleOfNode = (node) => (node.id === cluster.report?.leader ? "leader" : node.role);
export const nameOfNode = (id) => cluster.nodes.get(id)?.name ?? id.slice(0, 12);

/** @param {Task} task */
export const nameOfTask = (task) =>
  `${cluster.services.get(task.serviceId)?.name ?? "removed"}.${task.slot || nameOfNode(task.nodeId)}`;

export const isAboutQuorum = (/** @type {Problem} */ problem) => problem.id === "quorum:";
export const isDown = (nodeId) => (cluster.nodes.get(nodeId)?.state ?? "down") === "down";
/** Return true if a manager doesn't answer, but its node isn't marked as down yet. */
export const isFailing = (/** @type {Manager} */ one) => one.isVoter && !one.isReachable && !isDown(one.id);
export const isTerminal = (/** @type {Task} */ task) => TERMINAL_STATES.has(task.state);
export const isDesired = (/** @type {Task} */ task) => !TERMINAL_STATES.has(task.desiredState);
export const isRunning = (/** @type {Task} */ task) => task.state === "running" && !isDown(task.nodeId);
export const hasFailed = (/** @type {Task} */ task) => task.state === "failed" || task.state === "rejected";

function applyMessage({ isComplete, tables }) {
  const { user, managers, problem, problems, drill } = tables.cluster ?? {};
  /** @type {Change} */
  const change = {
    hasNewNodes: false,
    hasNewProblems: Boolean(problems),
    nodeIds: new Set(),
    serviceIds: new Set(),
    moves: [],
  };
  const apply = (known, rows = {}, put) => {
    if (isComplete) for (const id of known.keys()) rows[id] ??= null;
    for (const [id, row] of Object.entries(rows)) put(id, row, change);
  };
  apply(cluster.nodes, tables.node, putNode);
  apply(specByRevision, tables.service_revision, putSpec);
  apply(cluster.services, tables.service, putService);
  apply(cluster.tasks, tables.task, isComplete ? putTask : putAndFollowTask);
  for (const table of ["network", "secret", "config"]) {
    const known = cluster[`${table}s`];
    apply(known, tables[table], (id, row) => (row ? known.set(id, { ...row, id }) : known.delete(id)));
  }
  cluster.isListed = tables.cluster?.isListed ?? (cluster.isListed && !isComplete);
  cluster.user = user ?? cluster.user;
  cluster.problems = problems ?? cluster.problems;
  cluster.drill = drill ?? cluster.drill;
  if (isComplete || problem !== undefined) cluster.problem = problem ?? "";
  if (managers) {
    if (!isComplete) clockOffsetMs = managers.at - Date.now();
    change.nodeIds.add(cluster.report?.leader ?? "").add(managers.leader);
    cluster.report = managers;
  }
  for (const listener of listeners) listener(change);
}

/** @param {Change} change */
function putNode(id, row, change) {
  const old = cluster.nodes.get(id);
  if (old && nodeByName.get(old.name) === old) nodeByName.delete(old.name);
  if (row) {
    row.id = id;
    cluster.nodes.set(id, row);
    nodeByName.set(row.name, row);
  } else {
    cluster.nodes.delete(id);
  }
  change.hasNewNodes = true;
}

/** @param {Change} change */
function putSpec(id, row, change) {
  change.serviceIds.add(id.split(".")[0]);
  if (row) specByRevision.set(id, row);
  else specByRevision.delete(id);
}

/** @param {Change} change */
function putService(id, row, change) {
  if (row) cluster.services.set(id, { ...row, id });
  else cluster.services.delete(id);
  change.serviceIds.add(id);
}

/** @param {Change} change */
function putTask(id, row, change) {
  const old = cluster.tasks.get(id);
  if (old) {
    removeFrom(tasksByService, old.serviceId, old);
    removeFrom(liveTasksByNode, old.nodeId, old);
    change.nodeIds.add(old.nodeId);
    change.serviceIds.add(old.serviceId);
  }
  if (!row) return void cluster.tasks.delete(id);
  const [
    serviceId,
    slot,
    nodeId,
    revision,
    state,
    desiredState,
    createdAt,
    runningAt,
    changedAt,
    error,
    failures,
    run,
    isUnhealthy,
    ...volumes
  ] = row;
  const task = {
    id,
    serviceId,
    slot,
    nodeId,
    revision,
    state,
    desiredState,
    createdAt,
    runningAt,
    changedAt,
    error,
    failures,
    run,
    isUnhealthy,
    volumes,
  };
  cluster.tasks.set(id, task);
  addTo(tasksByService, serviceId, task);
  if (nodeId && !isTerminal(task)) addTo(liveTasksByNode, nodeId, task);
  change.nodeIds.add(nodeId);
  change.serviceIds.add(serviceId);
}

/** Store a task. If it has just been placed away from its predecessor, record a move. */
function putAndFollowTask(id, row, /** @type {Change} */ change) {
  const wasPlaced = cluster.tasks.get(id)?.nodeId;
  putTask(id, row, change);
  const task = cluster.tasks.get(id);
  if (wasPlaced || !task?.nodeId || !task.slot) return;
  let predecessor;
  for (const other of tasksByService.get(task.serviceId) ?? []) {
    const isEarlier = other.slot === task.slot && other !== task && other.nodeId;
    if (isEarlier && other.createdAt >= (predecessor?.createdAt ?? 0)) predecessor = other;
  }
  if (predecessor && predecessor.nodeId !== task.nodeId) {
    change.moves.push({ task, fromNodeId: predecessor.nodeId });
  }
}

function addTo(index, key, task) {
  if (!index.has(key)) index.set(key, new Set());
  index.get(key).add(task);
}

function removeFrom(index, key, task) {
  index.get(key)?.delete(task);
  if (index.get(key)?.size === 0) index.delete(key);
}
