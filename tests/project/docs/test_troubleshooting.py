"""Users search the troubleshooting page for a message, so its quotations must match the code."""

import re

from tests import ROOT


def message_source(path):
    """Return a module's text without docstrings, and with adjacent string literals joined."""
    text = re.sub(r'(?s)""".*?"""', "", path.read_text(encoding="utf-8"))
    return re.sub(r'"\n\s*f?"', "", text)


def test_quoted_messages_exist():
    source = "\n".join(map(message_source, (ROOT / "folkmoot").rglob("*.py")))
    page = (ROOT / "docs" / "troubleshooting.md").read_text(encoding="utf-8")
    prose = re.sub(r"(?s)```.*?```|`.*?`", "", page)
    quoted = [part for text in re.findall(r'"(.+?)"', prose) for part in text.split(" ... ")]
    assert quoted
    assert [text for text in quoted if text not in source] == []
