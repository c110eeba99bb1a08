"""`folkmoot check FILE`: is a recorded history linearizable?"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from folkmoot.cli.common.output import Output
from folkmoot.cli.common.progress_bar import ProgressLine
from folkmoot.core.diagnostics.printable import printable
from folkmoot.core.errors import UsageError
from folkmoot.history.checking import SECONDS, Report, check
from folkmoot.history.picture import picture
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from folkmoot.server.reports.problems import State

_EXITS = {
    Verdict.LINEARIZABLE: State.OK,
    Verdict.VIOLATION: State.CRITICAL,
    Verdict.UNDECIDED: State.UNKNOWN,
}
_ROW = "{type:<16} {resources:>9} {calls:>9} {checked:>9} {unknown:>9}  {verdict}"


def check_files(
    out: Output,
    files: Sequence[Path],
    *,
    html: Path | None,
    skew: float | None,
    seconds: float | None,
    black_box: bool,
) -> int:
    """Check history files, print the report, and return the exit code. Raises UsageError."""
    # Do not overwrite a history file that was passed to --html by mistake.
    if html is not None and html.suffix not in (".html", ".htm"):
        raise UsageError(f"--html {html}: the file name must end in .html")
    history = read(files, skew)
    total = sum(len(resource.calls) for resource in history.resources)
    with closing(ProgressLine("checking", total, unit="calls", is_quiet=out.as_json)) as bar:
        report = check(
            history, in_log_order=not black_box, seconds=seconds or SECONDS, progress=bar.update
        )
    notes = list(history.notes)
    if any(one.checked + one.unknown < one.calls for one in report.tallies.values()):
        notes.append("some results were not checked: see docs/internals/history.md")
    if report.verdict is Verdict.VIOLATION:
        notes.append("a writer that was not recorded in these files looks like a violation, too")
    if html is not None:
        try:
            html.touch(0o600)  # private, because the report contains recorded values
            html.write_text(picture(report, notes), encoding="utf-8", errors="replace")
        except OSError as error:
            raise UsageError(f"--html {html}: {error.strerror}; choose another file") from None
        notes.append(f"the picture is in {html}")
    elif report.findings:
        notes.append("--html picture.html draws this")
    _show(out, report, notes)
    return _EXITS[report.verdict]


def _show(out: Output, report: Report, notes: list[str]) -> None:
    rows = report.rows()
    lines = [_ROW.format_map({key: key.upper() for key in row}) for row in rows[:1]]
    lines += map(_ROW.format_map, rows)
    findings = []
    for one in report.findings:
        verdict, why = one.result.verdict.name, list(one.sentences())
        findings.append({"where": one.title, "verdict": verdict.lower(), "why": why})
        lines += ["", f"{verdict} in {one.title}", *(f"  {sentence}" for sentence in why)]
    checked, calls = (sum(row[key] for row in rows) for key in ("checked", "calls"))
    lines += ["", *(f"note: {note}" for note in notes)]
    lines.append(f"{report.verdict.name}: {checked:,} of {calls:,} calls were checked")
    data = {"verdict": report.verdict.name.lower(), "types": rows, "findings": findings}
    out.show(data | {"notes": notes}, "\n".join(map(printable, lines)))
