"""The reader for TOML import files."""

from __future__ import annotations

import datetime
import re
import tomllib
from collections.abc import Iterator
from typing import Any

from folkmoot.cli.contents.transfer.readers.limit import ValueLimit
from folkmoot.cli.contents.transfer.readers.source import PASTED, LineError, Member, advice_at
from folkmoot.core.errors import UsageError
from folkmoot.core.util.toml_keys import KEY_PARTS_MAX, line_of_long_key

CHARACTERS_MAX, _VALUES_MAX = 2 << 20, 4
"""A file may have this many characters, or the size of this many of the cluster's largest values.
tomllib parses a whole file at once, so only that bounds the cost of an oversized value.
"""


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield the numbered, stripped lines that are neither blank nor comments."""
    number, position = 1, 0
    for found in re.finditer(r"\S.*", text):
        number += text.count("\n", position, found.start())
        position = found.end()
        if not found[0].startswith("#"):
            yield number, found[0].rstrip()


def toml_members(text: str, limit: ValueLimit) -> Iterator[Member]:
    """Yield the top-level keys of a TOML document. Dates and times become ISO 8601 strings."""
    if len(text) > CHARACTERS_MAX and len(text) > _VALUES_MAX * limit.bytes_max:
        raise UsageError(
            f"a TOML file is limited to {CHARACTERS_MAX >> 20} MiB, and a value to "
            f"limits.value_bytes_max ({limit.bytes_max} bytes): split it, or convert it to JSON"
        )
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    if long_at := line_of_long_key(text):
        raise LineError(long_at, f"a TOML key has more than {KEY_PARTS_MAX} parts: flatten it")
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
