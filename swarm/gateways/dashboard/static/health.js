// Says in one sentence how a service, a node or the managers are doing.

import { ago, compareText, count, duration, listWords, sentence } from "./format.js";
import {
  cluster,
  hasAddress,
  hasFailed,
  isDesired,
  isDown,
  isRunning,
  isTerminal,
  nameOfNode,
  nameOfTask,
  now,
  specOfService,
  subscribe,
  tasksOfNode,
  tasksOfService,
} from "./store.js";

/**
 * @typedef {import("./store.js").Task} Task
 * @typedef {import("./store.js").Service} Service
 * @typedef {"bad" | "busy" | "good" | "ended"} Level
 * @typedef {{level: Level, text: string}} Health
 * @typedef {{key: string, current: Task, tasks: Task[]}} Slot Newest task first.
 * @typedef {Health & {running: number, unknown: number, desired: number, shouldRun: boolean, serves: boolean, slots: Slot[], failure?: Task,
 *   isSiteDown: boolean, closedPort?: import("./store.js").Problem, remark?: string}} ServiceHealth
 */

/** Sorting by these numbers puts problems first. */
export const RANK = { bad: 0, busy: 1, good: 2, ended: 3 };
// Managers report once a second, so an older report no longer says who is up.
const REPORT_AGE_MAX_MS = 3000;
const WORD_BY_CONDITION = {
  disk: "disk full",
  memory: "low memory",
  clock: "wrong clock",
  shutdown: "shutting down",
};

/** @type {Map<string, ServiceHealth>} */
const healthByService = new Map();
/** @type {Map<string, import("./store.js").Problem[]>} */
let problemsBySubject = new Map();
subscribe((change) => {
  if (change.hasNewProblems) problemsBySubject = Map.groupBy(cluster.problems ?? [], (one) => one.subjectId);
  if (change.hasNewNodes || change.hasNewProblems) healthByService.clear();
  for (const id of change.serviceIds) healthByService.delete(id);
});

/** @param {Service} service */
export function healthOfService(service) {
  let health = healthByService.get(service.id);
  if (!health) healthByService.set(service.id, (health = examineService(service)));
  return health;
}

/** @param {Service} service @returns {ServiceHealth} */
function examineService(service) {
  const spec = specOfService(service);
  const slots = groupSlots(service);
  const wanted = slots
    .flatMap((slot) => slot.tasks)
    .filter((task) => isDesired(task) && !isTerminal(task) && !(task.nodeId && isDown(task.nodeId)));
  const replicas = service.scaledReplicas || spec.replicas;
  const isStranded = slots.some(
    ({ current }) => isDesired(current) && current.nodeId && isDown(current.nodeId),
  );
  const desired = spec.mode.startsWith("global") || service.isIdle ? wanted.length : replicas;
  // The managers judge what is wrong, and list the worst problem first.
  const problems = problemsBySubject.get(service.id) ?? [];
  const worst = problems.find((problem) => !problem.isWarning);
  // A service with an address is never meant to end. Others may do some work and exit.
  const isServer = !spec.isContainer && hasAddress(service);
  const hasEnded =
    !wanted.length &&
    !isStranded &&
    (spec.isContainer || (!isServer && slots.some((slot) => slot.current.state === "complete")));
  const isWanted = desired > 0 || isStranded || (spec.mode === "global" && (isServer || Boolean(worst)));
  const counts = {
    running: wanted.filter(isRunning).length,
    // These are among the running tasks, but their nodes may have died.
    unknown: wanted.filter((task) => isRunning(task) && cluster.nodes.get(task.nodeId)?.isUnconfirmed).length,
    desired,
    shouldRun: isWanted && !hasEnded && !spec.mode.endsWith("job"),
    serves: wanted.some((task) => isRunning(task) && !task.isUnhealthy),
    isSiteDown: problems.some((problem) => problem.id.startsWith("site:")),
    closedPort: problems.find((problem) => problem.id.startsWith("port:")),
    slots,
    failure: cluster.tasks.get(worst?.taskId ?? ""),
  };
  // A container from `swarmctl run` that has ended needs no attention. Stopping it counts as a failure.
  if (spec.isContainer && hasEnded && !service.isHeld && !worst) {
    const error = slots[0]?.current.error;
    return {
      ...counts,
      level: "ended",
      text: sentence(`This container isn't running${error ? `: ${error}` : ""}`),
    };
  }
  if (worst) return { ...counts, level: "bad", text: worst.text };
  if (counts.unknown)
    return { ...counts, level: "busy", text: describeUnknown(counts.unknown, counts.running) };
  const [level, text] = describeProgress(service, counts, wanted);
  if (problems.length && level !== "busy")
    return { ...counts, level: "busy", text, remark: problems[0].text };
  return { ...counts, level, text };
}

/** Say how many of the tasks that ran at the last report may have died since. */
export function describeUnknown(unknown, running) {
  const tasks = unknown < running ? `${unknown} of ${running} tasks` : count(unknown, "task");
  return `The state of ${tasks} is unknown until most managers answer again.`;
}

/** @param {Service} service @returns {Slot[]} */
function groupSlots(service) {
  /** @type {Map<string, Task[]>} */
  const tasksByKey = new Map();
  for (const task of tasksOfService(service.id).sort((a, b) => b.createdAt - a.createdAt)) {
    const key = String(task.slot || task.nodeId);
    tasksByKey.set(key, [...(tasksByKey.get(key) ?? []), task]);
  }
  return [...tasksByKey]
    .map(([key, tasks]) => ({ key, tasks, current: tasks.find(isDesired) ?? tasks[0] }))
    .filter((slot) => slot.current.desiredState !== "remove" || !isTerminal(slot.current))
    .sort(
      (a, b) => a.current.slot - b.current.slot || compareText(nameOfTask(a.current), nameOfTask(b.current)),
    );
}

/** @returns {[Level, string]} */
function describeProgress(
  /** @type {Service} */ service,
  { running, desired, slots },
  /** @type {Task[]} */ wanted,
) {
  if (service.isHeld) return ["busy", "This service waits for the services that it depends on."];
  if (service.canary) return ["busy", "An update waits at its canary."];
  if (service.schedule) return [service.isIdle ? "good" : "busy", service.schedule];
  if (service.updateState === "updating" || service.updateState === "rollback_started") {
    const done = wanted.filter((task) => isRunning(task) && task.revision === service.taskRevision).length;
    const what = service.updateState === "updating" ? "An update" : "A rollback";
    return ["busy", `${what} is running, and has replaced ${done} of ${count(desired, "task")}.`];
  }
  const complete = slots.filter((slot) => slot.current.state === "complete").length;
  if (specOfService(service).mode.endsWith("job") || (complete && !wanted.length)) {
    const completed = `${count(complete, "task")} completed`;
    return wanted.length ? ["busy", `${completed}, and ${running} running.`] : ["good", `${completed}.`];
  }
  if (running < desired) {
    const verb = running === 1 || desired === 1 ? "is" : "are";
    const level = running + complete < desired || running < wanted.length ? "busy" : "good";
    const ended = complete ? ` ${count(complete, "task")} completed.` : "";
    return [level, `${running} of ${count(desired, "task")} ${verb} running.${ended}`];
  }
  if (!desired) return ["ended", "This service has no tasks."];
  const undone = service.updateState === "rollback_completed" ? " The last update was rolled back." : "";
  return ["good", `${desired === 1 ? "Its only task is" : `All ${desired} tasks are`} running.${undone}`];
}

/** Return a node's state in a word or two, such as "ready" or "disk full". */
export function describeNode(/** @type {import("./store.js").Node} */ node) {
  const [condition] = node.conditionKinds;
  if (node.state !== "ready") return node.state;
  if (condition) return WORD_BY_CONDITION[condition] ?? `${condition} fault`;
  return node.availability === "active" ? "ready" : node.availability;
}

/** Return the colour and the word for a task's state. @returns {[Level, string]} */
export function stateOfTask(/** @type {Task} */ task) {
  if (isTerminal(task)) return [hasFailed(task) ? "bad" : "ended", task.state];
  if (task.nodeId && isDown(task.nodeId)) return [isDesired(task) ? "bad" : "ended", "node down"];
  if (cluster.nodes.get(task.nodeId)?.isUnconfirmed) return ["busy", "unknown"];
  if (!isDesired(task)) return ["ended", "stopping"];
  if (task.isUnhealthy) return ["bad", "unhealthy"];
  if (task.state === "running") return ["good", task.state];
  return task.failures ? ["bad", "restarting"] : ["busy", task.state];
}

/** @param {import("./store.js").Node} node @returns {Health} */
export function healthOfNode(node) {
  if (node.state === "down") return { level: "bad", text: `This node went down ${ago(node.changedAt)}.` };
  if (node.isUnconfirmed) {
    const isSilent = cluster.report?.managers.some((one) => one.id === node.id && !one.isReachable);
    const text = "Its state is unknown until most managers answer again.";
    if (isSilent) return { level: "bad", text: `This manager doesn't answer. ${text}` };
    return { level: "busy", text };
  }
  if (node.quarantine) return { level: "bad", text: sentence(`This node is ${node.quarantine}`) };
  if (node.state === "restarting")
    return { level: "busy", text: "swarmd is restarting on this node. Its tasks keep running." };
  if (node.state !== "ready")
    return { level: "busy", text: "The managers are waiting for this node to report." };
  if (node.conditions.length) {
    const text = node.conditions.map((condition) => `This node ${condition}`).join(" ");
    return { level: node.isBlocked ? "bad" : "busy", text };
  }
  const left = tasksOfNode(node.id).length;
  const tasks = count(left, "task");
  if (node.availability === "drain") {
    return {
      level: "busy",
      text: left ? `This node is being drained, with ${tasks} left.` : "This node is drained.",
    };
  }
  if (node.availability === "pause")
    return { level: "busy", text: `This node is paused. It keeps its ${tasks} and gets no new ones.` };
  return { level: "good", text: `This node is ready, and has ${tasks}.` };
}

/** Say how many managers are up, and whether the cluster can be changed. @returns {Health} */
export function healthOfManagers() {
  const voters = cluster.report?.managers.filter((manager) => manager.isVoter) ?? [];
  const up = voters.filter((manager) => manager.isReachable).length;
  const spare = up - (Math.floor(voters.length / 2) + 1);
  const counted =
    voters.length === 1
      ? "Your only manager is up."
      : `${up} of ${voters.length} managers ${up === 1 ? "is" : "are"} up.`;
  const silent = voters.filter((manager) => !manager.isReachable).map((manager) => manager.name);
  const missing = `There is no answer from ${listWords(silent, Infinity)}.`;
  if (!cluster.report) return { level: "busy", text: "Asking the managers." };
  if (spare < 0)
    return {
      level: "bad",
      text: `${counted} ${missing} The cluster can't be changed until ${-spare} more ${spare === -1 ? "returns" : "return"}. Running tasks keep running.`,
    };
  const silentMs = now() - cluster.report.at;
  if (cluster.problem && silentMs > REPORT_AGE_MAX_MS)
    return { level: "bad", text: `The last report from a manager is ${duration(silentMs)} old.` };
  if (!cluster.report.leader) return { level: "bad", text: `${counted} They are electing a leader.` };
  if (silent.length) return { level: "busy", text: `${counted} ${missing}` };
  return { level: "good", text: up > 1 ? `${counted} ${nameOfNode(cluster.report.leader)} leads.` : counted };
}
