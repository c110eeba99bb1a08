"""The reader for TOML import files."""

from __future__ import annotations

import datetime
import re
import tomllib
from collections.abc import Iterator
from typing import Any

from folkmoot.cli.contents.import_limit import ValueLimit
from folkmoot.cli.contents.import_source import PASTED, LineError, Member, advice_at
from folkmoot.core.errors import UsageError

CHARACTERS_MAX, _VALUES_MAX = 2 << 20, 4
"""A file may have this many characters, or the size of this many of the cluster's largest values.
tomllib parses a whole file at once, so only that bounds the cost of an oversized value.
"""
KEY_PARTS_MAX = 1000
"""tomllib needs memory quadratic in the parts of a dotted key."""
_TOKEN = re.compile(
    r'"""[^"\\]*(?:(?:\\.|"(?!""))[^"\\]*)*"{0,5}'
    r"|'{3}.*?(?:'{3,5}|\Z)"
    r'|"[^"\\\n]*(?:\\.[^"\\\n]*)*"?'
    r"|'[^'\n]*'?|#[^\n]*|(?P<dot>\.)|(?P<separator>[=,\n]+)",
    re.DOTALL,
)
"""Matches strings and comments whole, so that their dots are not counted."""


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield the numbered, stripped lines that are neither blank nor comments."""
    number, position = 1, 0
    for found in re.finditer(r"\S.*", text):
        number += text.count("\n", position, found.start())
        position = found.end()
        if not found[0].startswith("#"):
            yield number, found[0].rstrip()


def _check_key_parts(text: str) -> None:
    if all(line[0].count(".") < KEY_PARTS_MAX for line in re.finditer(r"\..*", text)):
        return
    parts = 1
    for token in _TOKEN.finditer(text):
        parts = 1 if token["separator"] else parts + bool(token["dot"])
        if parts > KEY_PARTS_MAX:
            line = text.count("\n", 0, token.start()) + 1
            raise LineError(line, f"a TOML key has more than {KEY_PARTS_MAX} parts: flatten it")


def toml_members(text: str, limit: ValueLimit) -> Iterator[Member]:
    """Yield the top-level keys of a TOML document. Dates and times become ISO 8601 strings."""
    if len(text) > CHARACTERS_MAX and len(text) > _VALUES_MAX * limit.bytes_max:
        raise UsageError(
            f"a TOML file is limited to {CHARACTERS_MAX >> 20} MiB, and a value to "
            f"limits.value_bytes_max ({limit.bytes_max} bytes): split it, or convert it to JSON"
        )
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    _check_key_parts(text)
    try:
        document = _without_dates(tomllib.loads(text + "\n"))
    except (ValueError, RecursionError) as error:
        at = re.search(r"at line (\d+)", str(error))
        advice = advice_at(text, int(at[1]), PASTED) if at else ""
        raise UsageError(f"invalid TOML: {error}{advice}") from None
    lines: dict[str, int] = {}  # tomllib reports no positions for valid input
    for number, line in _statements(text):
        if found := re.match(r"""[\s\[]*("[^"]*"|'[^']*'|[\w-]+)\s*[=.\]]""", line):
            lines.setdefault(found[1].strip("\"'"), number)
    for key, value in document.items():
        yield lines.get(key, 0), key, value


def _without_dates(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_dates(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_dates(item) for item in value]
    return value.isoformat() if isinstance(value, datetime.date | datetime.time) else value
