// Draws the map. Nodes are on one canvas and are redrawn only when they change. Tasks that travel
// between nodes are on a second canvas above it.

import { matches, pairs } from "../format.js";
import { describeNode, healthOfNode, stateOfTask } from "../health.js";
import { cluster, countTasksOfNode, nameOfTask, tasksOfNode } from "../store.js";
import {
  CARD_FOOT,
  CARD_PADDING,
  CARDS_MAX,
  contains,
  layOut,
  placeTask,
  TASK_PADDING,
} from "./map-layout.js";

/**
 * @typedef {import("./map-layout.js").Box} Box
 * @typedef {import("./map-layout.js").Rectangle} Rectangle
 * @typedef {import("../store.js").Task} Task
 */

const TRAVEL_MS = 1100;
// Nobody can follow more travelling tasks than this, and each one costs time in every frame.
const TRAVELLERS_MAX = 40;
const TASK_FONT = "500 12px";
const DIMMED = 0.18;
// A bar has a state's colour only if its resource is about to run out.
const NEARLY_FULL = 0.9;
const LEVELS = ["good", "busy", "bad", "ended"];
const COLOURS = [
  "surface",
  "line",
  "text",
  "quiet",
  "track",
  ...LEVELS,
  ...LEVELS.map((level) => `${level}-surface`),
];
const prefersStillness = matchMedia("(prefers-reduced-motion: reduce)");

export class MapPainter {
  layout = layOut([], "", 0, 0, 0);
  #options = { label: "", filter: "", width: 0, usage: new Map() };
  /** @type {Map<string, Box>} */ #boxByNode = new Map();
  /** @type {Set<string>} */ #dirtyNodeIds = new Set();
  /** @type {Map<string, {task: Task, from: Box, startedAt?: number, drawnAt?: Rectangle}>} */ #travellerByTask =
    new Map();
  /** @type {Record<string, string>} */ #colours = {};
  #font = "";
  #mostTasks = 0;
  // This never shrinks, so that a job with a long name doesn't rearrange the map at each run.
  #nameWidth = 0;
  #needsLayout = true;
  #frame = 0;

  /** @param {HTMLCanvasElement} nodes @param {HTMLCanvasElement} travellers */
  constructor(nodes, travellers) {
    this.nodesPen = /** @type {CanvasRenderingContext2D} */ (nodes.getContext("2d"));
    this.travellersPen = /** @type {CanvasRenderingContext2D} */ (travellers.getContext("2d"));
  }

  /** Change some options, and draw everything again. @param {{label?: string, filter?: string, width?: number, usage?: Map<string, any>}} options */
  configure(options) {
    Object.assign(this.#options, options);
    this.#needsLayout = true;
    this.#requestFrame();
  }

  /** @param {import("../store.js").Change} change */
  applyChange(change) {
    for (const id of change.nodeIds) {
      this.#dirtyNodeIds.add(id);
      const tasks = countTasksOfNode(id);
      this.#needsLayout ||= tasks > this.layout.grid.capacity && tasks > this.#mostTasks;
      this.#needsLayout ||= this.layout.grid.hasNames && this.#measureNames(id) > this.#nameWidth;
    }
    this.#needsLayout ||= change.hasNewNodes;
    for (const { task, fromNodeId } of prefersStillness.matches || document.hidden ? [] : change.moves) {
      const from = this.#boxByNode.get(fromNodeId);
      if (from && this.#travellerByTask.size < TRAVELLERS_MAX) {
        this.#travellerByTask.set(task.id, { task, from });
      }
    }
    this.#requestFrame();
  }

  stop() {
    cancelAnimationFrame(this.#frame);
  }

  /** Return the node's box and the task at a point of the map. Either may be undefined. */
  findAt(x, y) {
    const box = this.layout.boxes.find((one) => contains(one, x, y));
    if (!box || !this.layout.isCards) return { box };
    return {
      box,
      task: this.#tasksIn(box).find((_, index) => contains(placeTask(this.layout.grid, box, index), x, y)),
    };
  }

  #requestFrame() {
    this.#frame ||= requestAnimationFrame(() => {
      this.#frame = 0;
      if (this.#needsLayout) this.#layOutAgain();
      this.#drawTravellers();
      for (const id of this.#dirtyNodeIds) this.#drawNode(id);
      this.#dirtyNodeIds.clear();
      if (this.#travellerByTask.size) this.#requestFrame();
    });
  }

  /** Return the width of the longest name among a node's tasks. */
  #measureNames(nodeId) {
    this.nodesPen.font = `${TASK_FONT} ${this.#font}`;
    return Math.max(0, ...tasksOfNode(nodeId).map((task) => this.nodesPen.measureText(labelOf(task)).width));
  }

  #layOutAgain() {
    const style = getComputedStyle(this.nodesPen.canvas);
    this.#colours = Object.fromEntries(COLOURS.map((name) => [name, style.getPropertyValue(`--${name}`)]));
    this.#font = style.fontFamily;
    const nodes = [...cluster.nodes.values()];
    this.#mostTasks = Math.max(0, ...nodes.map((node) => countTasksOfNode(node.id)));
    if (nodes.length <= CARDS_MAX)
      this.#nameWidth = Math.max(this.#nameWidth, ...nodes.map((node) => this.#measureNames(node.id)));
    this.layout = layOut(nodes, this.#options.label, this.#options.width, this.#mostTasks, this.#nameWidth);
    this.#boxByNode = new Map(this.layout.boxes.map((box) => [box.nodeId, box]));
    this.#dirtyNodeIds = new Set(this.#boxByNode.keys());
    this.#needsLayout = false;
    for (const pen of [this.nodesPen, this.travellersPen]) {
      pen.canvas.width = this.layout.width * devicePixelRatio;
      pen.canvas.height = this.layout.height * devicePixelRatio;
      pen.scale(devicePixelRatio, devicePixelRatio);
      pen.textBaseline = "middle";
    }
    for (const heading of this.layout.headings) {
      this.#write(this.nodesPen, heading.text, heading, "600 13px", this.#colours.quiet);
    }
  }

  /** @param {Box} box */
  #tasksIn(box) {
    return tasksOfNode(box.nodeId)
      .sort((a, b) => a.createdAt - b.createdAt || (a.id < b.id ? -1 : 1))
      .slice(0, this.layout.grid.capacity);
  }

  #drawNode(id) {
    const pen = this.nodesPen,
      box = this.#boxByNode.get(id),
      node = cluster.nodes.get(id);
    if (!box || !node) return;
    const { filter } = this.#options;
    const tasks = this.#tasksIn(box);
    const isMatch = !filter || matches(`${node.name} ${pairs(node.labels)}`, filter);
    const isBright = tasks.map((task) => isMatch || matches(nameOfTask(task), filter));
    const { level } = healthOfNode(node);
    pen.clearRect(box.x, box.y, box.width, box.height);
    pen.globalAlpha = isMatch || isBright.includes(true) ? 1 : DIMMED;
    pen.fillStyle = this.#colours[level === "bad" ? "bad-surface" : "surface"];
    pen.strokeStyle = this.#colours[level === "good" ? "line" : level];
    tracePath(pen, box, this.layout.isCards ? 10 : 4, 0.5);
    pen.fill();
    pen.stroke();
    if (this.layout.isCards) this.#drawCardText(box, node, level);
    for (const [index, task] of tasks.entries()) {
      pen.globalAlpha = isBright[index] ? 1 : DIMMED;
      if (!this.#travellerByTask.has(task.id))
        this.#drawTask(pen, task, placeTask(this.layout.grid, box, index));
    }
  }

  /** @param {Box} box @param {import("../store.js").Node} node */
  #drawCardText(box, node, level) {
    const pen = this.nodesPen;
    const line = { x: box.x + CARD_PADDING, y: box.y + 8, width: box.width - 2 * CARD_PADDING, height: 24 };
    const hidden = tasksOfNode(node.id).length - this.layout.grid.capacity;
    const remarks = [
      level !== "good" && describeNode(node),
      node.id === cluster.report?.leader && "leader",
      hidden > 0 && `${hidden} more tasks`,
    ];
    const colour = this.#colours[level === "good" ? "quiet" : level];
    const taken = this.#write(pen, remarks.filter(Boolean).join(", "), line, "600 12px", colour, "right");
    this.#write(pen, node.name, { ...line, width: line.width - taken - 6 }, "600 14px", this.#colours.text);
    const usage = node.state === "down" ? undefined : this.#options.usage.get(node.id);
    for (const [row, name] of usage ? ["CPU", "Memory", "Disk"].entries() : []) {
      const share = Math.min(1, usage[name.toLowerCase()] / usage[`${name.toLowerCase()}Max`]);
      const area = { ...line, y: box.y + box.height - CARD_FOOT + 4 + 14 * row, height: 14 };
      if (isNaN(share)) continue;
      this.#write(pen, name, area, "10px", this.#colours.quiet);
      this.#write(pen, `${Math.round(100 * share)} %`, area, "10px", this.#colours.quiet, "right");
      this.#drawBar(area, 1, "track");
      this.#drawBar(area, share, share < NEARLY_FULL ? "ended" : "busy");
    }
  }

  /** Draw a bar between the name and the number in `area`. */
  #drawBar(/** @type {Rectangle} */ area, share, colour) {
    this.nodesPen.fillStyle = this.#colours[colour];
    tracePath(
      this.nodesPen,
      { x: area.x + 48, y: area.y + 5, width: (area.width - 86) * share, height: 4 },
      2,
    );
    this.nodesPen.fill();
  }

  /** Draw a task in the colour of its state. */
  #drawTask(pen, /** @type {Task} */ task, /** @type {Rectangle} */ area) {
    const [level] = stateOfTask(task);
    pen.fillStyle = pen.strokeStyle = this.#colours[level];
    if (!this.layout.grid.hasNames) return pen.fillRect(area.x, area.y, area.width, area.height);
    pen.fillStyle = this.#colours[`${level}-surface`];
    tracePath(pen, area, 6, 0.5);
    pen.fill();
    pen.stroke();
    const text = { ...area, x: area.x + TASK_PADDING, width: area.width - 2 * TASK_PADDING };
    this.#write(pen, labelOf(task), text, TASK_FONT, this.#colours.text);
  }

  #drawTravellers() {
    const pen = this.travellersPen;
    for (const { drawnAt } of this.#travellerByTask.values()) {
      if (drawnAt) pen.clearRect(drawnAt.x - 2, drawnAt.y - 2, drawnAt.width + 4, drawnAt.height + 4);
    }
    for (const [id, traveller] of this.#travellerByTask) {
      const { task, from } = traveller;
      traveller.startedAt ??= performance.now();
      const progress = (performance.now() - traveller.startedAt) / TRAVEL_MS;
      const box = this.#boxByNode.get(task.nodeId);
      if (!box || progress >= 1) {
        this.#travellerByTask.delete(id);
        this.#dirtyNodeIds.add(task.nodeId);
        continue;
      }
      const start = placeTask(this.layout.grid, from, 0);
      const end = placeTask(
        this.layout.grid,
        box,
        Math.max(
          0,
          this.#tasksIn(box).findIndex((other) => other.id === id),
        ),
      );
      const eased = (1 - Math.cos(Math.PI * progress)) / 2;
      traveller.drawnAt = {
        ...end,
        x: start.x + (end.x - start.x) * eased,
        y: start.y + (end.y - start.y) * eased,
      };
      this.#drawTask(pen, task, traveller.drawnAt);
    }
  }

  /** Write one line of text, and return its width. A text that is too long loses its middle. */
  #write(pen, text, /** @type {Rectangle} */ area, font, colour, align = "left") {
    pen.font = `${font} ${this.#font}`;
    pen.fillStyle = colour;
    pen.textAlign = align;
    let shown = text;
    for (
      let kept = Math.min(text.length, 60) - 1;
      kept > 3 && pen.measureText(shown).width > area.width;
      kept--
    ) {
      shown = `${text.slice(0, Math.floor(kept / 2))}…${text.slice(-Math.ceil(kept / 2))}`;
    }
    pen.fillText(shown, align === "left" ? area.x : area.x + area.width, area.y + area.height / 2 + 0.5);
    return pen.measureText(shown).width;
  }
}

const labelOf = (/** @type {Task} */ task) =>
  task.slot ? nameOfTask(task) : (cluster.services.get(task.serviceId)?.name ?? "");

function tracePath(pen, { x, y, width, height }, radius, inset = 0) {
  pen.beginPath();
  pen.roundRect(x + inset, y + inset, width - 2 * inset, height - 2 * inset, radius);
}
