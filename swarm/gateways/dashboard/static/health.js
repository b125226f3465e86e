// Says in one sentence how a service, a node or the managers are doing.

import { ago, compareText, count, duration, sentence, timeOfDay } from "./format.js";
import {
  cluster,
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
 * @typedef {{key: string, current: Task, tasks: Task[], failure?: Task}} Slot Newest task first.
 * @typedef {Health & {running: number, desired: number, shouldRun: boolean, serves: boolean, slots: Slot[], failure?: Task,
 *   remark?: string}} ServiceHealth
 */

/** Sorting by these numbers puts problems first. */
export const RANK = { bad: 0, busy: 1, good: 2, ended: 3 };
// A task that runs between crashes counts as failing until it has run for this long.
const STEADY_MS = 10_000;
// Managers report once a second, so an older report no longer says who is up.
const REPORT_AGE_MAX_MS = 3000;
const DAY_MS = 86_400_000;
// The rows tell of these kinds of problems sooner, and a drill's finding says nothing about the present.
const OWN_JUDGEMENT = /^(tasks|canary|drill):/;
const WORD_BY_CONDITION = { disk: "disk full", memory: "low memory", clock: "wrong clock" };

/** @type {Map<string, ServiceHealth>} */
const healthByService = new Map();
subscribe((change) => {
  if (change.hasNewNodes || change.hasNewProblems) healthByService.clear();
  for (const id of change.serviceIds) healthByService.delete(id);
});

/** @param {Service} service */
export function healthOfService(service) {
  let health = healthByService.get(service.id);
  // A failing service is examined every time, because it also recovers by running long enough.
  if (!health || health.failure) healthByService.set(service.id, (health = examineService(service)));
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
  const failure = slots.find((slot) => slot.failure)?.failure;
  // A service with an address is never meant to end. Others may do some work and exit.
  const isServer = !spec.isContainer && service.ports.length + spec.urls.length > 0;
  const hasEnded =
    !wanted.length &&
    !isStranded &&
    (spec.isContainer || (!isServer && slots.some((slot) => slot.current.state === "complete")));
  const isWanted = desired > 0 || isStranded || (spec.mode === "global" && (isServer || Boolean(failure)));
  const counts = {
    running: wanted.filter(isRunning).length,
    desired,
    shouldRun: isWanted && !hasEnded && !spec.mode.endsWith("job"),
    serves: wanted.some((task) => isRunning(task) && !task.isUnhealthy),
    slots,
    failure,
  };
  // A container from `swarmctl run` that has ended needs no attention. Stopping it counts as a failure.
  if (spec.isContainer && hasEnded && !service.isHeld && !service.quarantine) {
    const error = slots[0]?.current.error;
    return {
      ...counts,
      level: "ended",
      text: sentence(`This container isn't running${error ? `: ${error}` : ""}`),
    };
  }
  const [level, text] =
    findProblem(service, failure, wanted) ??
    (counts.shouldRun && !wanted.length && !service.isHeld
      ? explainAbsence(spec, slots, isStranded)
      : null) ??
    describeProgress(service, counts, wanted);
  // The managers know of more problems, such as a release that was rolled back or a missing backup.
  const known = cluster.problems?.find((one) => one.subjectId === service.id && !OWN_JUDGEMENT.test(one.id));
  if (known && RANK[level] >= RANK.good)
    return { ...counts, level: known.isWarning ? "busy" : "bad", text, remark: known.text };
  return { ...counts, level, text };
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
    .map(([key, tasks]) => {
      const current = tasks.find(isDesired) ?? tasks[0];
      return { key, tasks, current, failure: findFailure(service, current, tasks) };
    })
    .filter((slot) => slot.current.desiredState !== "remove" || !isTerminal(slot.current))
    .sort(
      (a, b) => a.current.slot - b.current.slot || compareText(nameOfTask(a.current), nameOfTask(b.current)),
    );
}

/** Return the slot's latest task that ended or was replaced, if it failed and the slot hasn't recovered. */
function findFailure(
  /** @type {Service} */ service,
  /** @type {Task} */ current,
  /** @type {Task[]} */ tasks,
) {
  const last = tasks.find((task) => isTerminal(task) || !isDesired(task));
  if (!last || !hasFailed(last) || last.revision !== service.taskRevision) return undefined;
  const isSteady = isRunning(current) && now() - current.runningAt > STEADY_MS;
  return isSteady && current.revision === service.taskRevision ? undefined : last;
}

/** Return a text such as "4,312 times since 23:14, last " if the task's replica keeps failing. */
function describeStreak(/** @type {Task} */ { failures, failingSince }) {
  if (failures < 2) return "";
  const day = now() - failingSince < DAY_MS ? "" : `${new Date(failingSince).toLocaleDateString()} `;
  return `${failures.toLocaleString("en")} times since ${day}${timeOfDay(failingSince).slice(0, 5)}, last `;
}

/** Say why a service that should run has no task. @returns {[Level, string] | undefined} */
function explainAbsence(spec, slots, isStranded) {
  if (isStranded) return ["bad", "No task runs, because its node is down."];
  if (slots.some((slot) => slot.current.state === "complete"))
    return ["bad", "Its tasks have exited, and aren't restarted."];
  if (spec.mode === "global") return ["bad", "No node has a task of this service."];
}

/** @returns {[Level, string] | undefined} */
function findProblem(
  /** @type {Service} */ service,
  /** @type {Task | undefined} */ failure,
  /** @type {Task[]} */ wanted,
) {
  if (service.quarantine) return ["bad", sentence(`This service is ${service.quarantine}`)];
  if (service.scheduleProblem) return ["bad", service.schedule];
  const isPaused = service.updateState.endsWith("paused");
  const paused = `The ${service.updateState === "paused" ? "update" : "rollback"} is paused`;
  if (failure) {
    const failed = `${nameOfTask(failure)} failed ${describeStreak(failure)}on ${nameOfNode(failure.nodeId)}`;
    return [
      "bad",
      sentence(`${isPaused ? `${paused}, because ` : ""}${failed}${failure.error && `: ${failure.error}`}`),
    ];
  }
  if (isPaused) return ["bad", `${paused}, because a new task failed.`];
  const unhealthy = wanted.find((task) => task.isUnhealthy);
  if (unhealthy) return ["bad", `${nameOfTask(unhealthy)} fails its health check.`];
  const waiting = wanted.filter((task) => task.state === "pending" || !task.nodeId).length;
  if (waiting && service.pending) {
    return ["bad", sentence(`${count(waiting, "task")} can't be placed: ${service.pending}`)];
  }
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
  const level = service.needsMoreReplicas ? "busy" : "good";
  return [level, `${desired === 1 ? "Its only task is" : `All ${desired} tasks are`} running.${undone}`];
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
  if (!isDesired(task)) return ["ended", "stopping"];
  if (task.isUnhealthy) return ["bad", "unhealthy"];
  if (task.state === "running") return ["good", task.state];
  return task.failures ? ["bad", "restarting"] : ["busy", task.state];
}

/** @param {import("./store.js").Node} node @returns {Health} */
export function healthOfNode(node) {
  if (node.state === "down") return { level: "bad", text: `This node went down ${ago(node.changedAt)}.` };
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
  if (!cluster.report) return { level: "busy", text: "Asking the managers." };
  if (spare < 0)
    return {
      level: "bad",
      text: `${counted} The cluster can't be changed until ${-spare} more ${spare === -1 ? "returns" : "return"}. Running tasks keep running.`,
    };
  const silentMs = now() - cluster.report.at;
  if (cluster.problem && silentMs > REPORT_AGE_MAX_MS)
    return { level: "bad", text: `The last report from a manager is ${duration(silentMs)} old.` };
  if (!cluster.report.leader) return { level: "bad", text: `${counted} They are electing a leader.` };
  const level = up < voters.length ? "busy" : "good";
  if (spare > 0 || up === voters.length)
    return { level, text: up > 1 ? `${counted} ${nameOfNode(cluster.report.leader)} leads.` : counted };
  return { level, text: `${counted} If you lose another one, the cluster can't be changed.` };
}
