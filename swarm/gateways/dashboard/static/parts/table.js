// A sortable table that shows one page of rows at a time. On a phone, each row becomes a small card.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { bytes, compareText, cores, matches } from "../format.js";
import { html } from "../hooks.js";
import { Filter, Loading, Message, Notices } from "./basics.js";
import { MEASURED_MAX, useUsage } from "./usage.js";

const ROWS_PER_PAGE = 50;
const STEP_BY_KEY = { ArrowDown: 1, ArrowUp: -1, PageDown: 10, PageUp: -10, End: Infinity, Home: -Infinity };

/**
 * A column is sorted by `value`, and shown by `cell`. It needs only one of them. The filter looks at
 * both, if they are text.
 * @typedef {import("./usage.js").Usage} Usage
 * @typedef {{title: string, width?: string, isUsage?: boolean, value?(row: any, usage?: Usage): string | number,
 *   cell?(row: any, usage?: Usage): any}} Column
 * @typedef {{label: string, columns: Column[], rows: {id: any}[], empty?: string, usageOf?: "nodes" | "services"}} Props
 */

/** A page's heading and filter, and its table. `rows` is undefined while they are loading. */
export function TablePage({ label, columns, rows, notices = [], children, ...others }) {
  const [filter, setFilter] = useState("");
  const textOf = (row) =>
    columns
      .flatMap(({ value, cell }) => [value?.(row), cell?.(row)])
      .filter((text) => typeof text === "string");
  const found = filter ? rows?.filter((row) => matches(textOf(row).join(" "), filter)) : rows;
  return html`
    <div class="heading">
      <h1>${label}</h1>
      ${children}
      <${Filter} label="Filter" value=${filter} onInput=${setFilter} />
    </div>
    <${Notices} texts=${notices} />
    ${!found && !notices.some(Boolean) && html`<${Loading} />`}
    ${found && html`<${Table} label=${label} columns=${columns} rows=${found} ...${others} empty=${filter ? "Nothing matches." : others.empty} />`}
  `;
}

/**
 * Until the user sorts by a column, the rows keep their order. Arrow keys move between the rows' links.
 * With `usageOf`, the columns also get the usage of the node or service that has the row's id.
 * @param {Props} props
 */
export function Table({ label, columns, rows, empty, usageOf }) {
  const [order, setOrder] = useState({ title: "", sign: 1 });
  // The page is the one that has this row.
  const [position, setPosition] = useState({ index: 0, hasFocus: false });
  const view = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    if (position.hasFocus)
      view.current?.querySelector(`[data-index="${position.index}"]`)?.querySelector("a")?.focus();
  }, [position]);
  const index = Math.min(position.index, rows.length - 1);
  const first = index - (index % ROWS_PER_PAGE);
  // A longer table measures only its page, and can't be sorted by usage.
  const isShort = rows.length <= MEASURED_MAX;
  const sortedBy = columns.find((column) => column.title === order.title);
  const pageOf = (usage) => sortRows(rows, sortedBy, order.sign, usage).slice(first, first + ROWS_PER_PAGE);
  const usage = useUsage(usageOf ? { [usageOf]: (isShort ? rows : pageOf()).map((row) => row.id) } : {});
  if (!rows.length) return html`<p class="quiet">${empty}</p>`;

  const moveFocus = (event) => {
    const from = event.target.closest("[data-index]")?.dataset.index;
    if (!(event.key in STEP_BY_KEY) || !event.target.matches("td > a")) return;
    event.preventDefault();
    setPosition({
      index: Math.max(0, Math.min(rows.length - 1, Number(from) + STEP_BY_KEY[event.key])),
      hasFocus: true,
    });
  };
  const heading = (/** @type {Column} */ { title, width, value, isUsage }) => {
    const sign = order.title === title ? order.sign : 0;
    return html`<th style=${{ width }} aria-sort=${["descending", undefined, "ascending"][sign + 1]}>
      ${value && (isShort || !isUsage) ? html`<button onClick=${() => setOrder({ title, sign: -sign || 1 })}>${title}</button>` : title}
    </th>`;
  };
  return html`
    <div class="table-view" ref=${view} role="group" aria-label=${label} onKeyDown=${moveFocus}>
      <table aria-rowcount=${rows.length + 1}>
        <thead><tr aria-rowindex="1">${columns.map(heading)}</tr></thead>
        <tbody>
          ${pageOf(isShort ? usage : undefined).map(
            (row, number) => html`
            <tr key=${row.id} data-index=${first + number} aria-rowindex=${first + number + 2}>
              ${columns.map(({ title, value, cell = value }) => html`<td data-title=${title}>${showCell(cell?.(row, usage.get(row.id)))}</td>`)}
            </tr>`,
          )}
        </tbody>
      </table>
      ${rows.length > ROWS_PER_PAGE && html`<${Pages} first=${first} total=${rows.length} onTurn=${(index) => setPosition({ index, hasFocus: false })} />`}
    </div>
  `;
}

/** A plain text may be one of the managers' messages. */
const showCell = (content) =>
  typeof content === "string" && content.includes("`") ? html`<${Message} text=${content} />` : content;

const Pages = ({ first, total, onTurn }) => html`
  <div class="pages">
    <span class="quiet">${first + 1} to ${Math.min(total, first + ROWS_PER_PAGE)} of ${total.toLocaleString("en")}</span>
    <button class="small" disabled=${first === 0} onClick=${() => onTurn(first - ROWS_PER_PAGE)}>Previous</button>
    <button class="small" disabled=${first + ROWS_PER_PAGE >= total} onClick=${() => onTurn(first + ROWS_PER_PAGE)}>Next</button>
  </div>
`;

function sortRows(rows, column, sign, usage) {
  if (!column) return rows;
  const compare = (a, b) => sign * (typeof a === "number" ? a - b : compareText(a, b));
  return rows
    .map((row) => [column.value(row, usage?.get(row.id)), row])
    .sort(([a], [b]) => compare(a, b))
    .map(([, row]) => row);
}

/** Return the column for the real use of a resource. The first click sorts the largest to the top. @returns {Column} */
export function usageColumn(/** @type {"cpu" | "memory" | "disk"} */ resource, width) {
  const format = resource === "cpu" ? cores : bytes;
  const cell = (_, usage) => {
    const [used, capacity] = [usage?.[resource] ?? NaN, usage?.[`${resource}Max`]];
    return !isNaN(used) && `${format(used)}${capacity ? ` of ${format(capacity)}` : ""}`;
  };
  const title = { cpu: "CPUs", memory: "Memory", disk: "Disk" }[resource];
  return { title, width, isUsage: true, value: (_, usage) => -(usage?.[resource] || 0), cell };
}

/** Return the column for the services in a row's `users`. @returns {Column} */
export const usedByColumn = (/** @type {(row: any) => any} */ cell, width = "") => ({
  title: "Used by",
  width,
  value: (row) => row.users.map((service) => service.name).join(" "),
  cell,
});
