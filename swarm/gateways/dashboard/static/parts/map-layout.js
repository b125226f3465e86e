// Decides where each node and task goes on the map. All sizes are CSS pixels.

import { compareText } from "../format.js";

/**
 * @typedef {{x: number, y: number, width: number, height: number}} Rectangle
 * @typedef {Rectangle & {nodeId: string}} Box
 * @typedef {{left: number, top: number, width: number, height: number, gap: number, columns: number,
 *   capacity: number, hasNames: boolean}} Grid The places for tasks inside a box.
 * @typedef {{isCards: boolean, width: number, height: number, boxes: Box[], grid: Grid,
 *   headings: (Rectangle & {text: string})[]}} Layout
 */

// With more nodes than this, their cards wouldn't fit on a few screens, so each is a small cell.
export const CARDS_MAX = 60;
const CARD_WIDTH_MIN = 250;
const NAMED_TASKS_MAX = 24;
const HEADING_HEIGHT = 28;
export const CARD_PADDING = 12;
export const TASK_PADDING = 6;
const CARD_HEAD = 40;
export const CARD_FOOT = 54;

/**
 * @param {import("../store.js").Node[]} nodes
 * @param {string} label Nodes are grouped by this label, or by role if it is "".
 * @param {number} width
 * @param {number} mostTasks The largest number of tasks on one node.
 * @param {number} nameWidth The width of the longest name of a task.
 * @returns {Layout}
 */
export function layOut(nodes, label, width, mostTasks, nameWidth) {
  const isCards = nodes.length <= CARDS_MAX;
  const { grid, gap, ...size } = isCards ? measureCard(width, mostTasks, nameWidth) : measureCell(mostTasks);
  const columns = Math.max(1, Math.floor((width + gap) / (size.width + gap)));
  const boxes = [],
    headings = [];
  const step = { x: size.width + gap, y: size.height + gap };
  let top = 0,
    height = 0,
    column = columns;
  for (const [name, members] of groupNodes(nodes, label)) {
    // A small group of cards shares its row with the previous group.
    if (!isCards || column + members.length > columns) [top, column] = [height, 0];
    const headingWidth = isCards ? size.width : width;
    headings.push({
      text: `${name} (${members.length})`,
      x: column * step.x,
      y: top,
      width: headingWidth,
      height: 24,
    });
    for (const node of members) {
      const y = top + HEADING_HEIGHT + Math.floor(column / columns) * step.y;
      boxes.push({ nodeId: node.id, x: (column++ % columns) * step.x, y, ...size });
      height = y + step.y;
    }
  }
  return { isCards, width, height, boxes, grid, headings };
}

/** Return the place of a node's task with this index. @param {Grid} grid @param {Box} box @returns {Rectangle} */
export function placeTask(grid, box, index) {
  return {
    x: box.x + grid.left + (index % grid.columns) * (grid.width + grid.gap),
    y: box.y + grid.top + Math.floor(index / grid.columns) * (grid.height + grid.gap),
    width: grid.width,
    height: grid.height,
  };
}

/** @param {Rectangle} area */
export const contains = (area, x, y) =>
  x >= area.x && x < area.x + area.width && y >= area.y && y < area.y + area.height;

function groupNodes(nodes, label) {
  const groups = new Map();
  for (const node of [...nodes].sort((a, b) => compareText(a.name, b.name))) {
    const byRole = node.role === "manager" ? "Managers" : "Workers";
    const name = !label
      ? byRole
      : Object.hasOwn(node.labels, label)
        ? `${label}=${node.labels[label]}`
        : `without ${label}`;
    if (!groups.has(name)) groups.set(name, []);
    groups.get(name).push(node);
  }
  return [...groups].sort(([a], [b]) => compareText(a, b));
}

// Boxes grow in a few large steps, so that the map rarely jumps.
function measureCard(mapWidth, mostTasks, nameWidth) {
  const gap = 12;
  const taskWidth = mostTasks <= NAMED_TASKS_MAX ? Math.ceil(nameWidth) + 2 * TASK_PADDING : 0;
  const widthMin = Math.max(CARD_WIDTH_MIN, taskWidth + 2 * CARD_PADDING);
  const perRow = Math.max(1, Math.floor((mapWidth + gap) / (widthMin + gap)));
  const width = Math.floor((mapWidth + gap) / perRow) - gap;
  const inner = width - 2 * CARD_PADDING;
  const columns = 2 * taskWidth + 4 <= inner ? 2 : 1;
  const namedRows = taskWidth
    ? [2, 3, 5, 8, 12, 16, NAMED_TASKS_MAX].find((rows) => mostTasks <= columns * rows)
    : undefined;
  const task = namedRows
    ? { width: (inner + 4) / columns - 4, height: 22, gap: 4, columns }
    : { width: 10, height: 10, gap: 2, columns: Math.floor((inner + 2) / 12) };
  const rows = namedRows ?? (mostTasks <= 6 * task.columns ? 6 : 16);
  const grid = {
    ...task,
    left: CARD_PADDING,
    top: CARD_HEAD,
    capacity: rows * task.columns,
    hasNames: Boolean(namedRows),
  };
  return { grid, gap, width, height: CARD_HEAD + rows * (task.height + task.gap) + CARD_FOOT };
}

function measureCell(mostTasks) {
  const columns = [5, 7].find((side) => mostTasks <= side * side) ?? 10;
  const dot = columns === 5 ? 4 : 3;
  const side = columns * (dot + 1) + 5;
  const grid = {
    left: 3,
    top: 3,
    width: dot,
    height: dot,
    gap: 1,
    columns,
    capacity: columns * columns,
    hasNames: false,
  };
  return { grid, gap: 3, width: side, height: side };
}
