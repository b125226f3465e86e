"""Draw how long a cluster takes to recover, as a bar chart in SVG."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

# Each theme lists the colours of the text, our bars and the other system's bars.
_COLOURS = {"light": ("#1f2328", "#0969da", "#afb8c1"), "dark": ("#f0f6fc", "#4493f8", "#3d444d")}
_WIDTH, _LABELS_WIDTH, _BARS_WIDTH = 760, 120, 540
_TITLE_HEIGHT, _BAR_HEIGHT, _ROW_HEIGHT, _GAP = 12, 18, 24, 20

Bars = Sequence[tuple[str, Mapping[str, float]]]


def draw_chart(bars: Bars, ours: str, theme: str) -> str:
    """Return an SVG chart that highlights the system `ours`.

    Each entry of `bars` is a title and a map from system name to seconds.
    """
    ink, our_colour, other_colour = _COLOURS[theme]
    pixels_per_s = _BARS_WIDTH / max(s for _, seconds in bars for s in seconds.values())
    y, shapes = 22, list[str]()
    for title, seconds_by_system in bars:
        shapes.append(f'<text y="{y}" font-weight="600" fill="{ink}">{title}</text>')
        y += _TITLE_HEIGHT
        for system, seconds in seconds_by_system.items():
            width = round(seconds * pixels_per_s)
            colour = our_colour if system == ours else other_colour
            shapes.append(
                f'<text x="{_LABELS_WIDTH - 10}" y="{y + 14}" text-anchor="end" fill="{ink}">'
                f'{system}</text><rect x="{_LABELS_WIDTH}" y="{y}" width="{width}" '
                f'height="{_BAR_HEIGHT}" rx="3" fill="{colour}"/>'
                f'<text x="{_LABELS_WIDTH + width + 8}" y="{y + 14}" fill="{ink}">{seconds:.1f} s'
                "</text>"
            )
            y += _ROW_HEIGHT
        y += _GAP
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {y - 14}" '
        'font-family="sans-serif" font-size="14"><title>Seconds after the leader is killed</title>'
        f"{''.join(shapes)}</svg>\n"
    )
