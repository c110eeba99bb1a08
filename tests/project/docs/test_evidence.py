"""The saved results show what a check has printed, also when it has failed."""

import pytest

from folkmoot import __version__
from tools.evidence import AMOUNTS, COMMANDS, OUTPUTS, SUMMARY, SUMMARY_ROW, renew, summarize


def test_a_failure_replaces_an_earlier_pass(tmp_path):
    path = tmp_path / "a.md"
    path.write_text("passed\n")
    assert not renew(path, """-c "print('|', 6 * 7); exit(1)" """, "abc")
    assert "passed" not in path.read_text()
    assert path.read_text().endswith("**FAILED**.\n\n| 42\n")


@pytest.mark.parametrize("exit_code", [0, 1])
def test_only_a_failure_keeps_its_diagnostic_rows(tmp_path, exit_code):
    path = tmp_path / "a.md"
    figure, diagnostic = "|  | sessions lost | 0 |", "|  | servers: longest turn, ms | 9 |"
    renew(path, f'-c "print({figure!r}); print({diagnostic!r}); exit({exit_code})"', "abc")
    rows = [line for line in path.read_text().splitlines() if line.startswith("|")]
    assert rows == ([figure, diagnostic] if exit_code else [figure])


def test_the_summary_shows_a_failure_that_printed_no_table(tmp_path):
    renew(tmp_path / "sim.md", "-c exit(1)", "abc")
    row = summarize("| Simulation <!-- sim --> | 600 seeds | Passed | 0.1.0 |", tmp_path)
    verdict = "[**FAILED**](../../benchmarks/results/checks/sim.md)"
    assert row == f"| Simulation <!-- sim --> | Incomplete | {verdict} | {__version__} |"


def test_the_summary_has_the_latest_result_of_every_check():
    summary = SUMMARY.read_text(encoding="utf-8")
    rows = {one["name"] for one in SUMMARY_ROW.finditer(summary)}
    assert rows == COMMANDS.keys() == AMOUNTS.keys() == {one.stem for one in OUTPUTS.iterdir()}
    assert summarize(summary, OUTPUTS) == summary
