// The map of all nodes and their tasks, for the mouse, the keyboard and screen readers.

import { useEffect, useRef, useState } from "preact/hooks";
import { compareText, count } from "../format.js";
import { describeNode, stateOfTask } from "../health.js";
import { html, navigate } from "../hooks.js";
import {
  cluster,
  nameOfTask,
  pathOfNode,
  pathOfService,
  roleOfNode,
  subscribe,
  tasksOfNode,
} from "../store.js";
import { Filter, NodeLink } from "./basics.js";
import { CARDS_MAX } from "./map-layout.js";
import { MapPainter } from "./map-painter.js";
import { Table } from "./table.js";
import { useUsage } from "./usage.js";

/** @typedef {{box?: import("./map-layout.js").Box, task?: import("../store.js").Task}} Target */

const prefersDark = matchMedia("(prefers-color-scheme: dark)");

export function ClusterMap() {
  const [filter, setFilter] = useState("");
  const [label, setLabel] = useState("");
  const [hasTable, setHasTable] = useState(false);
  const nodes = [...cluster.nodes.values()];
  const labels = [...new Set(nodes.flatMap((node) => Object.keys(node.labels)))].sort(compareText);
  return html`
    <div class="heading">
      <h2>Map</h2>
      <${Filter} label="Find a service or node" value=${filter} onInput=${setFilter} />
      <select aria-label="Grouping" hidden=${!labels.length && !label} value=${label} onChange=${(event) => setLabel(event.target.value)}>
        <option value="">Group by role</option>
        ${labels.map((name) => html`<option value=${name}>Group by ${name}</option>`)}
      </select>
    </div>
    <${Canvas} filter=${filter} label=${label} />
    <details onToggle=${(event) => setHasTable(event.target.open)}>
      <summary>The map as a table</summary>
      ${
        hasTable &&
        html`<${Table} label="Nodes and their tasks" columns=${COLUMNS} empty="There are no nodes."
        rows=${nodes.sort((a, b) => compareText(a.name, b.name))} />`
      }
    </details>
  `;
}

const COLUMNS = [
  {
    title: "Node",
    width: "20%",
    value: (node) => node.name,
    cell: (node) => html`<${NodeLink} id=${node.id} />`,
  },
  { title: "State", width: "12%", value: describeNode },
  { title: "Role", width: "12%", value: roleOfNode },
  { title: "Tasks", value: (node) => tasksOfNode(node.id).map(nameOfTask).sort(compareText).join(", ") },
];

function Canvas({ filter, label }) {
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const painter = usePainter(frame);
  const [target, setTarget] = useState(/** @type {Target} */ ({}));
  useEffect(() => painter.current?.configure({ filter, label }), [filter, label]);
  const usage = useUsage({ nodes: cluster.nodes.size <= CARDS_MAX ? [...cluster.nodes.keys()] : [] });
  useEffect(() => painter.current?.configure({ usage }), [JSON.stringify([...usage])]);

  const boxes = () => painter.current?.layout.boxes ?? [];
  const pointAt = (event) => {
    const corner = event.currentTarget.getBoundingClientRect();
    return painter.current?.findAt(event.clientX - corner.left, event.clientY - corner.top) ?? {};
  };
  const handleKey = (event) => {
    const box = findNeighbour(boxes(), target.box, event.key);
    if (event.key === "Enter") openPage(target);
    if (!box) return;
    event.preventDefault();
    setTarget({ box });
    requestAnimationFrame(() =>
      frame.current?.querySelector(".marker")?.scrollIntoView({ block: "nearest" }),
    );
  };
  const node = cluster.nodes.get(target.box?.nodeId ?? "");
  return html`
    <div class="map" ref=${frame} role="application" aria-label="Map of the nodes. Use the arrow keys and Enter." tabindex="0"
      aria-activedescendant=${node && `map-${node.id}`} onKeyDown=${handleKey}
      onFocus=${() => target.box || setTarget({ box: boxes()[0] })} onBlur=${() => setTarget({})}
      onPointerMove=${(event) => setTarget(pointAt(event))} onPointerLeave=${() => setTarget({})}
      onClick=${(event) => openPage(pointAt(event))}>
      <canvas aria-hidden="true"></canvas>
      <canvas aria-hidden="true" class="travellers"></canvas>
      ${node && html`<${Marker} key=${node.id} node=${node} mapWidth=${painter.current?.layout.width} ...${target} />`}
    </div>
  `;
}

/** Create a painter for the canvases in `frame`, and tell it about everything that changes. */
function usePainter(frame) {
  const painter = useRef(/** @type {MapPainter | null} */ (null));
  useEffect(() => {
    const [nodes, travellers] = frame.current.querySelectorAll("canvas");
    const created = (painter.current = new MapPainter(nodes, travellers));
    const repaint = () => created.configure({ width: frame.current.clientWidth });
    const resizing = new ResizeObserver(
      () => frame.current?.clientWidth !== created.layout.width && frame.current && repaint(),
    );
    const unsubscribe = subscribe((change) => created.applyChange(change));
    repaint();
    resizing.observe(frame.current);
    prefersDark.addEventListener("change", repaint);
    return () => {
      prefersDark.removeEventListener("change", repaint);
      resizing.disconnect();
      unsubscribe();
      created.stop();
    };
  }, []);
  return painter;
}

/** A ring around a node with its name, which screen readers also speak. */
function Marker({ node, box, task, mapWidth }) {
  const text = task
    ? `${nameOfTask(task)}: ${stateOfTask(task)[1]}`
    : `${node.name}: ${describeNode(node)}, ${count(tasksOfNode(node.id).length, "task")}`;
  const place = { left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` };
  return html`
    <div class="marker" id="map-${node.id}" role="link" style=${place}>
      <span style=${box.x > mapWidth / 2 ? { right: 0 } : { left: 0 }}>${text}</span>
    </div>
  `;
}

/** @param {Target} target */
function openPage({ box, task }) {
  const service = cluster.services.get(task?.serviceId ?? ""),
    node = cluster.nodes.get(box?.nodeId ?? "");
  if (service) navigate(pathOfService(service));
  else if (node) navigate(pathOfNode(node));
}

/** Return the box that an arrow key leads to, or undefined for other keys. */
function findNeighbour(boxes, from = boxes[0], key) {
  const index = boxes.findIndex((box) => box.nodeId === from.nodeId);
  const nearestIn = (y) => boxes.findLast((box) => box.y === y && box.x <= from.x) ?? from;
  switch (key) {
    case "ArrowRight":
      return boxes[index + 1] ?? from;
    case "ArrowLeft":
      return boxes[index - 1] ?? from;
    case "ArrowDown":
      return nearestIn(boxes.find((box) => box.y > from.y)?.y);
    case "ArrowUp":
      return nearestIn(boxes.findLast((box) => box.y < from.y)?.y);
  }
}
