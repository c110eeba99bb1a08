"""The chart of Folkmoot's throughput relative to etcd's."""

from __future__ import annotations

from benchmarks.harness.report import WORKLOADS, Results

WIDTH, LEFT, PLOT, ROW = 760, 270, 300, 26
# The background is opaque because a page's theme can differ from the browser's.
STYLE = """
svg { --paper: #fff; --ink: #1f2328; --faster: #26a69a; --slower: #e8853d }
@media (prefers-color-scheme: dark) {
  svg { --paper: #1e2129; --ink: #e6e8eb; --faster: #1b8a7f; --slower: #c4661f }
}
text { font: 13px system-ui, sans-serif; fill: var(--ink) }
path { stroke: var(--ink) }
.heading { font-weight: 600 }
.paper { fill: var(--paper) } .faster { fill: var(--faster) } .slower { fill: var(--slower) }
"""
TITLE = "Throughput relative to etcd (higher is better)"


def _text(x: float, y: float, words: str, anchor: str = "start", style: str = "label") -> str:
    return f'<text x="{x:.0f}" y="{y}" text-anchor="{anchor}" class="{style}">{words}</text>'


def draw(results: Results, groups: dict[str, list[str]]) -> str:
    ratios = {name: results.ratios("etcd", name) for names in groups.values() for name in names}
    scale = PLOT / max(1.0, *map(max, ratios.values()))
    y = 28
    parts = [
        _text(16, y, TITLE, style="heading"),
        _text(WIDTH - 16, y, "p99 in ms, Folkmoot / etcd", "end", "heading"),
    ]
    for heading, names in groups.items():
        y += ROW + 8
        parts.append(_text(16, y, heading, style="heading"))
        baseline = (
            f'<path d="M{LEFT + scale:.0f} {y + 8}v{ROW * len(names)}" stroke-dasharray="3"/>'
        )
        for name in names:
            y += ROW
            low, ratio, high = min(ratios[name]), results.ratio("etcd", name), max(ratios[name])
            p99 = " / ".join(results.cell(one, name, "p99_ms") for one in ("folkmoot", "etcd"))
            parts += [
                _text(LEFT - 10, y, WORKLOADS[name], "end"),
                f'<rect x="{LEFT}" y="{y - 14}" width="{ratio * scale:.0f}" height="18" '
                f'class="{"faster" if ratio >= 1 else "slower"}"/>',
                f'<path d="M{LEFT + low * scale:.0f} {y - 5}H{LEFT + high * scale:.0f}"/>',
                _text(LEFT + max(high, 1) * scale + 8, y, f"{ratio:.2f}&#215;"),
                _text(WIDTH - 16, y, p99, "end"),
            ]
        parts.append(baseline)
    parts.append(_text(LEFT + scale, y + ROW, "etcd = 1", "middle"))
    parts.append(_text(16, y + ROW, "Bars: all rounds. Lines: range."))
    height = y + ROW + 16
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" '
        f'width="{WIDTH}" height="{height}" role="img">\n'
        f"<title>{TITLE}</title>\n<style>{STYLE}</style>\n"
        '<rect width="100%" height="100%" rx="6" class="paper"/>\n'
        + "\n".join(parts)
        + "\n</svg>\n"
    )
