"""Draws the calls around each linearizability violation, as one HTML page without scripts."""

from __future__ import annotations

from collections.abc import Iterator
from html import escape

from folkmoot.history.calls import NEVER
from folkmoot.history.checking import Finding, Report
from folkmoot.history.search import Operation, Verdict

BEFORE_MAX = 5
BESIDE_MAX = 8
_STYLE = """
:root { color-scheme: light dark; --card: #fff; --ground: #f5f6f8; --line: #e0e3e9;
  --fits: #14753f; --stuck: #bf2a30; --dim: #5d6679; }
@media (prefers-color-scheme: dark) { :root { --card: #1a1f29; --ground: #10131a; --line: #2c3342;
  --fits: #58d08d; --stuck: #ff8385; --dim: #98a2b6; } }
body { font: 14px/1.5 system-ui, sans-serif; background: var(--ground); max-width: 1200px;
  margin: auto; padding: 8px 18px; }
section { background: var(--card); border: 1px solid var(--line); border-radius: 10px;
  padding: 0 18px 12px; margin: 16px 0; overflow-x: auto; }
p { margin: 2px 0; overflow-wrap: anywhere; }
table { width: 100%; min-width: 760px; border-collapse: collapse; margin-top: 14px; }
th { text-align: left; font-weight: 500; color: var(--dim); }
th, td { padding: 6px 14px 6px 0; }
td { border-top: 1px solid var(--line); }
.time { width: 36%; }
.bar { height: 14px; min-width: 4px; border-radius: 4px; background: var(--tone); }
.open { background: linear-gradient(to right, var(--tone), transparent); }
.fits { --tone: var(--fits); }
.stuck { --tone: var(--stuck); color: var(--stuck); font-weight: 600; }
.beside { --tone: var(--dim); color: var(--dim); }
"""


def picture(report: Report, notes: list[str]) -> str:
    """Return an HTML page with a diagram of each finding.

    The picture shows each call with its defaults filled in, such as 0 for no TTL and -1 for any
    version.

    Args:
        report: The result of `check()`.
        notes: Remarks to include on the page.
    """
    checked = sum(tally.checked for tally in report.tallies.values())
    legend = (
        "Each bar reaches from a call to its answer; one that fades has no answer. Green is the "
        "end of the longest possible order, red does not fit it, gray was under way meanwhile."
    )
    return (
        '<!doctype html><html lang="en"><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>Folkmoot history</title><style>{_STYLE}</style>"
        f"<h1>{report.verdict.name.capitalize()}</h1>"
        f"<p>{checked:,} calls were checked. {legend if report.findings else ''}</p>"
        f"{''.join(map(_section, report.findings))}{_summary(report, notes)}</html>"
    )


def _summary(report: Report, notes: list[str]) -> str:
    rows = report.rows()
    lines = ["".join(f"<th>{key}" for key in row) for row in rows[:1]]
    lines += ["".join(f"<td>{escape(str(value))}" for value in row.values()) for row in rows]
    remarks = "".join(f"<p>Note: {escape(note)}.</p>" for note in notes)
    return f"<section><table><tr>{'<tr>'.join(lines)}</table>{remarks}</section>"


def _section(finding: Finding) -> str:
    rows = list(_rows(finding))
    # Moments are evenly spaced: only their order matters, and one slow call would hide the rest.
    moments = sorted({at for one, _, _ in rows for at in (one.call.began, one.call.ended)})
    percent = {at: 100 * number / max(len(moments) - 1, 1) for number, at in enumerate(moments)}
    lines = []
    for operation, tone, state in rows:
        call = operation.call
        left, width = percent[call.began], percent[call.ended] - percent[call.began]
        took = f"{(call.ended - call.began) / 1e6:.2f} ms" if call.is_answered else "no answer"
        lines.append(
            f'<tr class="{tone}" title="{escape(call.place)}, {took}">'
            f"<td>{escape(call.client)}<td><code>{escape(str(call))}</code><td>{call.index or ''}"
            f'<td><div class="bar {"open" if call.ended == NEVER else ""}" '
            f'style="margin-left:{left:.1f}%;width:{width:.1f}%"></div><td>{escape(state)}'
        )
    return (
        f"<section><h2>{escape(finding.title)}</h2>"
        + "".join(f"<p>{escape(sentence)}</p>" for sentence in finding.sentences())
        + '<table><tr><th>client<th>call<th>log index<th class="time">time, not to scale &rarr;'
        + f"<th>state after it{''.join(lines)}</table></section>"
    )


def _rows(finding: Finding) -> Iterator[tuple[Operation, str, str]]:
    result, stuck = finding.result, finding.result.stuck
    assert stuck is not None, f"{finding.title} has an order"
    for operation, state in result.order[-BEFORE_MAX:]:
        yield operation, "fits", finding.part.describe(state)
    yield stuck, "stuck", "cannot be" if result.verdict is Verdict.VIOLATION else "not reached"
    if result.overtaken is not None:
        yield result.overtaken, "stuck", "had returned before"
    drawn = {stuck, result.overtaken, *(operation for operation, _ in result.order)}
    beside = [
        one
        for one in finding.part.operations
        if one not in drawn and one.call.began <= stuck.call.ended
    ]
    for operation in sorted(beside, key=lambda one: one.call.began)[-BESIDE_MAX:]:
        yield operation, "beside", ""
