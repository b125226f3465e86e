// Turns a line of a log into what a terminal would show of it. xterm.js interprets the control codes.

/** @typedef {{text: string, colour?: string, isBold?: boolean}} Piece A run of text in one style. */

const CONTROL_CODE = /[\x00-\x08\x0a-\x1f\x7f-\x9f]/;
// A carriage return goes back to the start of its row, so a progress bar must fit into one.
const COLUMNS = 512;
// These rows hold a line of 1 MiB, even if it consists of tabs.
const ROWS_KEPT = 16_384;
// The first code cancels a sequence that the previous line has left open. The second resets the terminal.
const RESET = "\x18\x1bc";
// Only the sequences that style, move in or erase the row take effect. Others could hide text, or
// repeat something a billion times.
const OBEYED_FINALS = "mCDGK";
const CUBE_LEVELS = [0, 95, 135, 175, 215, 255];
// Red, green, yellow, blue, magenta and cyan, as angles of OKLCH.
const HUES = [25, 150, 85, 260, 325, 205];

/** @type {Promise<import("@xterm/xterm").Terminal> | undefined} */
let loading;

/**
 * Return the text that remains on the screen, with its colours.
 * @param {string} line
 * @returns {Promise<Piece[]>}
 */
export async function interpretCodes(line) {
  const text = line.endsWith("\r") ? line.slice(0, -1) : line;
  if (!CONTROL_CODE.test(text)) return [{ text }];
  const terminal = await (loading ??= createTerminal()).catch(() => null);
  // The library is loaded on demand, which can fail. The line must not get lost then.
  if (!terminal) return [{ text }];
  return new Promise((resolve) => terminal.write(RESET + text, () => resolve(readScreen(terminal))));
}

export const textOf = (/** @type {Piece[]} */ pieces) => pieces.map((piece) => piece.text).join("");

/** Return a terminal that is never shown. */
async function createTerminal() {
  const { Terminal } = await import("@xterm/xterm");
  const options = { cols: COLUMNS, rows: 1, scrollback: ROWS_KEPT, convertEol: true };
  const terminal = new Terminal({ ...options, logLevel: "off" });
  for (let code = 0x40; code <= 0x7e; code++) {
    const final = String.fromCharCode(code);
    for (const form of [{}, { prefix: "?" }, { intermediates: " " }, { intermediates: "'" }])
      terminal.parser.registerCsiHandler({ ...form, final }, () => !OBEYED_FINALS.includes(final));
  }
  return terminal;
}

/** @param {import("@xterm/xterm").Terminal} terminal */
function readScreen({ buffer: { active: screen } }) {
  /** @type {Piece[]} */
  const pieces = [];
  const cell = screen.getNullCell();
  for (let y = 0, row; y < screen.length && (row = screen.getLine(y)); y++) {
    // Empty cells count only if text follows them.
    let gap = y > 0 && !row.isWrapped ? "\n" : "";
    for (let x = 0; row.getCell(x, cell); x++) {
      if (!cell.getCode()) {
        gap += cell.getWidth() ? " " : "";
        continue;
      }
      const [text, colour, isBold] = [gap + cell.getChars(), colourOf(cell), Boolean(cell.isBold())];
      const last = pieces.at(-1);
      if (last?.colour === colour && last.isBold === isBold) last.text += text;
      else pieces.push({ text, colour, isBold });
      gap = "";
    }
  }
  return pieces;
}

/**
 * Return a cell's colour for CSS, or "". Its lightness is the page's, so that it is readable in both themes.
 * @param {import("@xterm/xterm").IBufferCell} cell
 */
function colourOf(cell) {
  const number = cell.getFgColor();
  const ink = (...rgb) => `oklch(from rgb(${rgb.join(" ")}) var(--ink-lightness) min(c, 0.13) h)`;
  if (cell.isFgRGB()) return ink(number >> 16, (number >> 8) & 255, number & 255);
  if (!cell.isFgPalette()) return "";
  if (number >= 16 && number < 232)
    return ink(...[36, 6, 1].map((step) => CUBE_LEVELS[Math.floor((number - 16) / step) % 6]));
  const hue = number < 16 && HUES[(number % 8) - 1];
  return `oklch(var(--ink-lightness) ${hue ? `0.13 ${hue}` : "0 0"})`;
}
