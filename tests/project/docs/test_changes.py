"""Each file in changes/ is a sentence that a release can show."""

from __future__ import annotations

import re

from tests import ROOT

CHANGES = ROOT / "changes"


def test_every_change_is_named_and_written_as_its_page_says() -> None:
    for path in CHANGES.iterdir():
        if path.name == "README.md":
            continue
        kinds = "highlight|upgrade|added|changed|fixed|security"
        assert re.fullmatch(rf"\+[a-z0-9-]+\.({kinds})\.md", path.name), (
            f"changes/{path.name}: name it like +lock-peek.added.md"
        )
        text = path.read_text(encoding="utf-8").strip()
        assert text.startswith("**"), f"changes/{path.name}: begin with the thing, in bold"
        assert text.endswith("."), f"changes/{path.name}: write whole sentences"
