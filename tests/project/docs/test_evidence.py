"""The page of evidence shows what a check has printed, also when it has failed."""

from pathlib import Path

import pytest

from folkmoot import __version__
from tools.evidence import AMOUNTS, BLOCK, PAGE, SUMMARY, SUMMARY_ROW, renew, summarize


def test_a_failure_replaces_an_earlier_pass(tmp_path: Path) -> None:
    page, other = tmp_path / "page.md", "<!-- b: python -V -->\nkept\n<!-- end -->\n"
    program = "print('|', 6 * 7); exit(1)"
    page.write_text(f'<!-- a: python -c "{program}" -->\npassed\n<!-- end -->\n{other}')
    assert not renew(page, "a", "abc")
    assert "passed" not in page.read_text()
    assert page.read_text().endswith(f"**FAILED**.\n\n| 42\n\n<!-- end -->\n{other}")


@pytest.mark.parametrize("exit_code", [0, 1])
def test_only_a_failure_keeps_its_diagnostic_rows(tmp_path, exit_code):
    page = tmp_path / "page.md"
    figure, diagnostic = "|  | sessions lost | 0 |", "|  | servers: longest turn, ms | 9 |"
    program = f"print({figure!r}); print({diagnostic!r}); exit({exit_code})"
    page.write_text(f'<!-- a: python -c "{program}" -->\n<!-- end -->\n')
    renew(page, "a", "abc")
    rows = [line for line in page.read_text().splitlines() if line.startswith("|")]
    assert rows == ([figure, diagnostic] if exit_code else [figure])


def test_the_summary_shows_a_failure_that_printed_no_table(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("<!-- sim: python -c exit(1) -->\n<!-- end -->\n")
    renew(page, "sim", "abc")
    row = summarize("| Simulation <!-- sim --> | 600 seeds | Passed | 0.1.0 |", page)
    assert row == f"| Simulation <!-- sim --> | Incomplete | **FAILED** | {__version__} |"


def test_the_summary_has_the_latest_result_of_every_check():
    summary = SUMMARY.read_text(encoding="utf-8")
    checks = {one["name"] for one in BLOCK.finditer(PAGE.read_text(encoding="utf-8"))}
    assert {one["name"] for one in SUMMARY_ROW.finditer(summary)} == checks == AMOUNTS.keys()
    assert summarize(summary, PAGE) == summary
