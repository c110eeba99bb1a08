"""The page of evidence shows what a check has printed, also when it has failed."""

from pathlib import Path

from tests.evidence import renew


def test_a_failure_replaces_an_earlier_pass(tmp_path: Path) -> None:
    page, other = tmp_path / "page.md", "<!-- b: python -V -->\nkept\n<!-- end -->\n"
    page.write_text(f"<!-- a: python -c print('|',6*7);exit(1) -->\npassed\n<!-- end -->\n{other}")
    assert not renew(page, "a", "abc")
    assert "passed" not in page.read_text()
    assert page.read_text().endswith(f"**FAILED**.\n\n| 42\n\n<!-- end -->\n{other}")
