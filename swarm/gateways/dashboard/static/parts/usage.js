// The real use of CPU, memory and disk (docs/design/monitoring.md). The chart library is loaded for the first chart.

import { useEffect, useRef, useState } from "preact/hooks";
import { bytes, cores, timeOfDay } from "../format.js";
import { html, usePolled } from "../hooks.js";
import { Message } from "./basics.js";

// One call can measure this many nodes or services.
export const MEASURED_MAX = 100;
const REFRESH_MS = 10_000;
const HOUR_MS = 3_600_000;
const CHART_HEIGHT = 64;

/** @typedef {{cpu: number, memory: number, disk: number, cpuMax?: number, memoryMax?: number, diskMax?: number}} Usage */
/** @typedef {(number | null)[]} Points The newest point comes first, and null is a gap. */

// A chart without a capacity reaches at least `topMin`, so that an idle service's noise stays flat.
const RESOURCES = [
  { key: "cpu", title: "CPU", format: cores, unit: " cores", topMin: 0.1 },
  { key: "memory", title: "Memory", format: bytes, unit: "", topMin: 2 ** 20 },
  { key: "disk", title: "Disk", format: bytes, unit: "", topMin: 2 ** 20 },
];

/**
 * Return the latest usage of up to 100 nodes or services, by id. CPU is in cores, and the rest in bytes.
 * An id is missing while its usage is unknown. `disk` is NaN if only the disk is unknown.
 * @param {{nodes?: string[], services?: string[]}} ids
 * @returns {Map<string, Usage>}
 */
export function useUsage({ nodes = [], services = [] }) {
  const { usages = [] } = usePolledUsage({ nodes, services });
  return new Map(
    usages
      .filter(({ cpu, isPartial }) => cpu[0] != null && !isPartial)
      .map(({ id, cpu, memory, disk, cpuMax, memoryMax, diskMax }) => [
        id,
        {
          cpu: cpu[0],
          memory: memory[0],
          disk: disk[0] ?? NaN,
          ...(cpuMax && { cpuMax, memoryMax, diskMax }),
        },
      ]),
  );
}

/**
 * The last hour of a node, or of the sum of some services. Both are given by id.
 * @param {{node?: string, services?: string[]}} props
 */
export function UsageCharts({ node, services = [] }) {
  const nodes = node ? [node] : [];
  const { usages, stepMs, failure, isOutdated } = usePolledUsage({ nodes, services, history: true });
  if (failure?.isRefused || !(node || services.length)) return null;
  const usage = isOutdated ? undefined : usages?.[0];
  const missing = node
    ? "The history is stored on the node, and the node doesn't answer."
    : "Some nodes didn't report, so their share is missing.";
  const note = failure ? `The usage can't be shown. ${failure.message}` : usage?.isPartial && missing;
  return html`
    <div class="usage">
      <link rel="stylesheet" href="/static/vendor/uplot.css" />
      <div class="usage-charts">
        ${RESOURCES.map(
          (resource) => html`
          <${Chart} resource=${resource} points=${usage?.[resource.key]} stepMs=${stepMs}
            capacity=${usage?.[`${resource.key}Max`]} suffix=${!node && resource.key === "disk" ? " in volumes" : ""} />`,
        )}
      </div>
      ${note && html`<p class="usage-note"><${Message} text=${note} /></p>`}
    </div>
  `;
}

/**
 * Return the latest answer of "Usage", or only `failure`, because old measurements would mislead.
 * @param {{nodes: string[], services: string[], history?: boolean}} request
 */
function usePolledUsage({ nodes, services, history }) {
  const request = { nodes: nodes.toSorted(), services: services.toSorted(), history };
  const isEmpty = !nodes.length && !services.length;
  const { answer, failure, isOutdated } = usePolled("Usage", isEmpty ? null : request, REFRESH_MS);
  return failure ? { failure } : { ...answer, isOutdated };
}

/** @param {{resource: typeof RESOURCES[0], points?: Points, stepMs: number, capacity?: number, suffix: string}} props */
function Chart({ resource, points, stepMs, capacity, suffix }) {
  const { title, format, unit, topMin } = resource;
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const [pointedMs, setPointedMs] = useState(/** @type {number | null} */ (null));
  const plot = usePlot(frame, setPointedMs);
  const known = points?.filter((value) => value !== null) ?? [];
  const peak = Math.max(0, ...known);
  useEffect(() => {
    const values = points?.toReversed() ?? [];
    plot?.batch(() => {
      plot.setData([values.map((_, index) => (index + 1 - values.length) * stepMs), values]);
      plot.setScale("y", { min: 0, max: capacity || Math.max(topMin, peak * 1.15) });
    });
  }, [plot, points]);

  const describe = (value) => `${format(value)}${capacity ? ` of ${format(capacity)}` : ""}${unit}${suffix}`;
  const shown = points?.[pointedMs ? Math.round(-pointedMs / stepMs) : 0];
  const time = pointedMs ? ` at ${timeOfDay(Date.now() + pointedMs).slice(0, 5)}` : "";
  const alternative = known.length
    ? `${title} in the last hour: between ${format(Math.min(...known))} and ${describe(peak)}`
    : `${title} in the last hour: no measurements`;
  return html`
    <figure>
      <figcaption>
        <span>${title}${time}</span>${" "}
        <strong>${shown != null ? describe(shown) : points ? "not measured" : "…"}</strong>
      </figcaption>
      <div class="usage-plot" role="img" aria-label=${alternative} ref=${frame}></div>
      <div class="usage-axis" aria-hidden="true">
        <span>1 h ago</span>${known.length > 0 && html`<span>peak ${format(peak)}${unit}</span>`}<span>now</span>
      </div>
    </figure>
  `;
}

/** Keep a plot in the frame, and return it once it exists. If the library doesn't load, only the text shows. */
function usePlot(frame, onPoint) {
  const [plot, setPlot] = useState(/** @type {import("uplot") | null} */ (null));
  useEffect(() => {
    const element = frame.current;
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    const started = import("uplot").then(({ default: Plot }) => {
      const created = new Plot(plotOptions(element, onPoint), [[], []], element);
      const resizing = new ResizeObserver(() =>
        created.setSize({ width: element.clientWidth, height: CHART_HEIGHT }),
      );
      resizing.observe(element);
      scheme.onchange = () => created.redraw(false);
      setPlot(created);
      return () => (resizing.disconnect(), (scheme.onchange = null), created.destroy());
    });
    const stopping = started.catch(() => null);
    return () => void stopping.then((stop) => stop?.());
  }, []);
  return plot;
}

/**
 * Return the options of a plot whose x values are milliseconds from now. `onPoint` gets the x under the pointer.
 * @returns {import("uplot").Options}
 */
function plotOptions(element, onPoint) {
  const colour = (name) => () => getComputedStyle(element).getPropertyValue(name);
  // A line can't show a point that has no neighbour, such as the very first one.
  const findLonePoints = (plot) => {
    const values = plot.data[1];
    return [...values.keys()].filter(
      (at) => values[at] != null && (values[at - 1] ?? values[at + 1]) == null,
    );
  };
  return {
    width: element.clientWidth,
    height: CHART_HEIGHT,
    padding: [3, 3, 1, 0],
    legend: { show: false },
    axes: [{ show: false }, { show: false }],
    scales: { x: { time: false, range: [-HOUR_MS, 0] }, y: { auto: false } },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    series: [
      {},
      {
        width: 1.5,
        pxAlign: 0,
        stroke: colour("--quiet"),
        fill: colour("--track"),
        points: { show: false, filter: findLonePoints, size: 4, fill: colour("--quiet") },
      },
    ],
    hooks: {
      setCursor: [
        (plot) => onPoint((plot.cursor.left ?? -1) < 0 ? null : plot.posToVal(plot.cursor.left ?? 0, "x")),
      ],
    },
  };
}
