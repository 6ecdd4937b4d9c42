"""Draws the capacity chart: a panel of bars for each workload, all on one scale. pygal cannot lay out panels."""

import math
from html import escape
from typing import NamedTuple

from charts import COLORS, FONT

SINGLE_SLOT, CROSS_SLOT = COLORS[:2]
COLUMNS = 3
# In pixels. AXIS is the distance from the top of a panel to the foot of its bars.
LEFT, TOP, FOOTER = 78, 96, 24
PANEL_WIDTH, PANEL_HEIGHT, PANEL_GAP, AXIS = 253, 208, 22, 150
BAR_WIDTH, BAR_HEIGHT = 28, 112
WIDTH = LEFT + COLUMNS * PANEL_WIDTH

CSS = f"""
text {{ font: 12px {FONT}; fill: #1f2328 }}
line {{ stroke: #1f2328; stroke-dasharray: 3 3 }}
.heading {{ font-size: 17px; font-weight: 600 }}
.strong {{ font-weight: 600 }}
.muted {{ fill: #59636e }}
.middle {{ text-anchor: middle }}
"""


class Panel(NamedTuple):
    """`capacity` and `cpu` have a value for each number of shards, or None if it was not measured."""

    title: str
    cross_slot: bool
    capacity: list
    cpu: list


def text(x, y, content, style=""):
    return f'<text x="{x:.1f}" y="{y:.1f}" class="{style}">{escape(str(content))}</text>'


def rectangle(x, y, width, height, color):
    return f'<rect x="{x:.1f}" y="{y:.1f}" width="{width}" height="{height:.1f}" fill="{color}"/>'


def dashes(x, y, width):
    return f'<line x1="{x}" x2="{x + width}" y1="{y:.1f}" y2="{y:.1f}"/>'


def draw_header(workers, caveat):
    yield text(16, 28, "Throughput relative to one plain Redis server, on emulated cores", "heading")
    yield text(16, 48, f"Each Redis node and each of {workers} proxy workers has one emulated core. Higher is better.", "muted")
    for x, color, label in ((16, SINGLE_SLOT, "Each request uses one slot"), (206, CROSS_SLOT, "Transactions across slots")):
        yield rectangle(x, 62, 12, 12, color)
        yield text(x + 18, 72, label)
    yield dashes(390, 68, 21)
    yield text(418, 72, "One plain server")
    yield text(536, 72, caveat, "strong")


def draw_panel(panel, shard_counts, left, top, scale):
    width, axis = PANEL_WIDTH - PANEL_GAP, top + AXIS
    yield text(left + width / 2, top + 12, panel.title, "strong middle")
    for index, (shards, capacity, cpu) in enumerate(zip(shard_counts, panel.capacity, panel.cpu)):
        x = left + (index + 0.5) * width / len(shard_counts)
        yield text(x, axis + 16, shards, "middle")
        if capacity is None:
            yield text(x, axis - scale - 5, "n/a", "muted middle")
            continue
        height = capacity * scale
        yield rectangle(x - BAR_WIDTH / 2, axis - height, BAR_WIDTH, height, CROSS_SLOT if panel.cross_slot else SINGLE_SLOT)
        yield text(x, axis - max(height, scale) - 5, f"{capacity:.1f}×", "strong middle")
        yield text(x, axis + 33, f"{cpu:.1f}×", "muted middle")
    yield dashes(left, axis - scale, width)


def render(panels, shard_counts, workers, caveat):
    height = TOP + math.ceil(len(panels) / COLUMNS) * PANEL_HEIGHT + FOOTER
    scale = BAR_HEIGHT / max(1, *(value for panel in panels for value in panel.capacity if value))
    elements = [f"<style>{CSS}</style>", rectangle(0, 0, WIDTH, height, "#ffffff"), *draw_header(workers, caveat)]
    for index, panel in enumerate(panels):
        row, column = divmod(index, COLUMNS)
        top = TOP + row * PANEL_HEIGHT
        if column == 0:
            elements += [text(16, top + AXIS + 16, "Shards"), text(16, top + AXIS + 33, "Total CPU", "muted")]
        elements += draw_panel(panel, shard_counts, LEFT + column * PANEL_WIDTH, top, scale)
    footnote = "Total CPU is the CPU time per request of the whole deployment, relative to the plain server and its replica. Lower is better."
    elements.append(text(16, height - 16, footnote, "muted"))
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">'
    return "\n".join([opening, *elements, "</svg>\n"])
