"""The chart of ConureDB's throughput relative to etcd's, as SVG."""

import math
from html import escape

from measurements import Results, group

GROUPS = {
    "loopback": "Loopback",
    "capacity": "Open loop, p99 under 10 ms",
    "zones": "Zones",
    "regions": "Regions",
    "cold": "Data larger than memory",
    "kubernetes": "Kubernetes workload",
}
TITLE = "ConureDB's throughput as a multiple of etcd's"
WIDTH, ROW_HEIGHT, TOP = 720, 20, 56
PLOT_LEFT, PLOT_WIDTH = 280, 390
# The width of a label such as "0.0625×".
MIN_TICK_SPACING = 55


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def chart(results: Results) -> str:
    """Draws a bar from 1 to each ratio. The scale is logarithmic, so that a half is as long as a double."""
    rows: list[tuple[str, float | None]] = []
    for name, title in GROUPS.items():
        rows.append((title, None))
        # There is no ratio if either system missed the latency limit at every rate.
        ratios = {label: result["ratios"].get("throughput") for label, result in group(results, name).items()}
        rows += [(label, ratio) for label, ratio in ratios.items() if ratio]
    exponents = [math.log2(ratio) for _, ratio in rows if ratio]
    low, high = math.floor(min(-1, *exponents)), math.ceil(max(1, *exponents))
    bottom = TOP + ROW_HEIGHT * len(rows)

    def position(ratio: float) -> float:
        return PLOT_LEFT + PLOT_WIDTH * (math.log2(ratio) - low) / (high - low)

    shapes = ['<rect width="100%" height="100%" fill="white"/>', text(12, 24, TITLE, 'font-size="16"')]
    step = math.ceil(MIN_TICK_SPACING * (high - low) / PLOT_WIDTH)
    for tick in (2.0**exponent for exponent in range(low, high + 1) if exponent % step == 0):
        shapes.append(f'<path d="M{position(tick):.0f} {TOP}V{bottom}" stroke="{"#333" if tick == 1 else "#ddd"}"/>')
        shapes.append(text(position(tick), TOP - 6, f"{tick:g}×", 'text-anchor="middle"'))
    for index, (label, ratio) in enumerate(rows):
        baseline = TOP + ROW_HEIGHT * index + 15
        if ratio is None:
            shapes.append(text(12, baseline, label, 'font-weight="bold"'))
            continue
        left, right = sorted([position(1), position(ratio)])
        colour = "#1f77b4" if ratio >= 1 else "#d95f02"
        shapes.append(f'<path d="M{left:.1f} {baseline - 4}H{right:.1f}" stroke="{colour}" stroke-width="14"/>')
        shapes += [text(24, baseline, label), text(right + 6, baseline, f"{ratio:.2f}")]
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + 12}" role="img"'
        ' font-family="sans-serif" font-size="12" fill="#222">'
    )
    return "\n".join([opening, f"<title>{escape(TITLE)}</title>", *shapes, "</svg>\n"])
