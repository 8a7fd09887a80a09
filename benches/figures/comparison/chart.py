"""Draws results as bars in an SVG picture."""

import statistics
from dataclasses import dataclass
from html import escape

from .results import Results
from .tables import spread, values

COLUMNS, PANEL_WIDTH, PANEL_HEIGHT = 2, 390, 112
LABEL_WIDTH, BAR_WIDTH, BAR_HEIGHT, ROW_HEIGHT = 132, 176, 16, 23
# A picture cannot know the colour of its page. These have a contrast of at least 4 on white and on near black.
TEXT, OWN_BAR, PEER_BAR = "#757d87", "#2f7de1", "#757d87"


@dataclass(frozen=True)
class Bar:
    """A label, and the cell whose median it shows."""

    label: str
    cell: str


@dataclass(frozen=True)
class Panel:
    """Bars with one scale, which begins at 0. The first bar is PrkDB's."""

    title: str
    bars: list[Bar]


def panel_shapes(panel: Panel, results: Results) -> list[str]:
    """Draws one panel at the origin."""
    rounds = [values(results, bar.cell) for bar in panel.bars]
    medians = [statistics.median(each) if each else 0 for each in rounds]
    shapes = [f'<text y="16" font-weight="bold">{escape(panel.title)}</text>']
    for index, bar in enumerate(panel.bars):
        top, width = 28 + index * ROW_HEIGHT, round(BAR_WIDTH * medians[index] / (max(medians) or 1))
        paint = f'fill="{PEER_BAR}" opacity="0.6"' if index else f'fill="{OWN_BAR}"'
        shapes += [
            f'<text y="{top + 13}">{escape(bar.label)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{top}" width="{width}" height="{BAR_HEIGHT}" {paint}/>',
            f'<text x="{LABEL_WIDTH + width + 6}" y="{top + 13}">{spread(rounds[index], has_range=False)}</text>',
        ]
    return shapes


def render(panels: list[Panel], results: Results) -> str:
    """Returns the whole picture."""
    width, height = COLUMNS * PANEL_WIDTH, -(-len(panels) // COLUMNS) * PANEL_HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
        f' font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{TEXT}" role="img">',
        "<title>PrkDB beside its peers. A longer bar is faster.</title>",
    ]
    for index, panel in enumerate(panels):
        left, top = index % COLUMNS * PANEL_WIDTH, index // COLUMNS * PANEL_HEIGHT
        lines += [f'<g transform="translate({left} {top})">', *panel_shapes(panel, results), "</g>"]
    return "\n".join([*lines, "</svg>\n"])
