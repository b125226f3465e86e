// One line of a log, with its matches marked. A long line is folded.

import { useState } from "preact/hooks";
import { count, date, dateAndTime, timeOfDay } from "../format.js";
import { html } from "../hooks.js";
import { now } from "../store.js";
import { textOf } from "./ansi.js";

/** @typedef {import("./ansi.js").Piece} Piece */

const UNFOLDED_LENGTH_MAX = 1000;
// A folded line shows this many characters of its start, and as many around its first match.
const EXCERPT_LENGTH = 200;
// Each mark is an element, and a line can have a million matches.
const MARKS_MAX = 200;

/** @param {{at: number, name: string, pieces: Piece[], search: string, onUnfold(): void}} props */
export function LogLine({ at, name, pieces, search, onUnfold }) {
  const [isUnfolded, setUnfolded] = useState(false);
  const text = textOf(pieces);
  const marks = findMatches(text, search);
  const isLong = text.length > UNFOLDED_LENGTH_MAX;
  const ranges =
    isLong && !isUnfolded ? chooseExcerpts(text.length, ...(marks[0] ?? [])) : [[0, text.length]];
  const toggle = () => (isUnfolded || onUnfold(), setUnfolded(!isUnfolded));
  const button = html`<button class="link" aria-expanded=${isUnfolded} onClick=${toggle}>${isUnfolded ? "Fold" : `Show all ${count(text.length, "character")}`}</button>`;
  return html`
    <div>
      <span class="quiet">${date(at) === date(now()) ? timeOfDay(at) : dateAndTime(at)}</span>${" "}
      <span class="bold">${name}</span>${" "}
      ${isLong && [button, " "]}
      ${ranges.map(([from, to]) => [showRange(pieces, marks, from, to), to < text.length && html`<span class="quiet"> … </span>`])}
    </div>
  `;
}

/** Return the start and the end of the first matches, in any case. */
function findMatches(text, search) {
  if (!search) return [];
  const found = text.matchAll(new RegExp(RegExp.escape(search), "giu")).take(MARKS_MAX);
  return [...found].map((match) => [match.index, match.index + match[0].length]);
}

function chooseExcerpts(length, from = 0, to = 0) {
  const [start, end] = [from - EXCERPT_LENGTH / 2, Math.min(length, to + EXCERPT_LENGTH / 2)];
  if (start <= EXCERPT_LENGTH) return [[0, Math.max(end, EXCERPT_LENGTH)]];
  return [
    [0, EXCERPT_LENGTH],
    [start, end],
  ];
}

/** Return the elements for the characters from `from` up to `to`. */
function showRange(/** @type {Piece[]} */ pieces, marks, from, to) {
  const elements = [];
  let offset = 0;
  for (const { text, colour, isBold } of pieces) {
    const [start, end] = [Math.max(from, offset), Math.min(to, offset + text.length)];
    if (start < end) {
      const inside = marks.filter((mark) => mark[0] < end && mark[1] > start).flat();
      const cuts = [start, ...inside.map((cut) => Math.max(start, Math.min(end, cut))), end];
      const parts = cuts.slice(1).map((cut, index) => text.slice(cuts[index] - offset, cut - offset));
      const marked = parts.map((part, index) => (index % 2 ? html`<mark>${part}</mark>` : part));
      elements.push(
        colour || isBold
          ? html`<span class=${isBold ? "bold" : undefined} style=${{ color: colour }}>${marked}</span>`
          : marked,
      );
    }
    offset += text.length;
  }
  return elements;
}
