"""The output of commands: tables on a terminal, tab-separated lines in a pipe, JSON on request.

Scripts rely on the columns and JSON keys, so new ones may be added, but existing ones never change
their meaning. Data from the cluster is untrusted, so control characters are escaped on a terminal
and in tables.
"""

from __future__ import annotations

import base64
import functools
import json
import math
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from typing import IO, TYPE_CHECKING, TextIO, cast

from folkmoot.core.diagnostics.printable import printable

if TYPE_CHECKING:
    from rich.console import Console

_BEYOND_ASCII = re.compile("[^\\x00-\\x7e]")


class Tagged:
    """A value in the form of `json_form.py`. It is printed as JSON even if it is a string."""

    def __init__(self, form: object) -> None:
        self.form = form


def jsonable(value: object) -> object:
    """Plain data as JSON can carry it: bytes become {"base64": ...}, keys become text, NaN becomes
    null."""
    if isinstance(value, Tagged):
        return value.form
    if isinstance(value, bytes):
        return {"base64": base64.b64encode(value).decode()}
    if isinstance(value, float) and not math.isfinite(value):
        return None
    if isinstance(value, Mapping):
        return {
            key if isinstance(key, str) else plain(key): jsonable(item)
            for key, item in value.items()
        }
    if isinstance(value, (list, tuple)):
        return [jsonable(item) for item in value]
    return value


def to_json(value: object, *, indent: int | None = None) -> str:
    """Serialize a value as JSON, escaping characters that a terminal could interpret."""
    text = _encoder(indent).encode(jsonable(value))
    if text.isprintable():
        return text
    return _BEYOND_ASCII.sub(lambda found: _escaped(found[0]), text)


@functools.cache
def _encoder(indent: int | None) -> json.JSONEncoder:
    return json.JSONEncoder(ensure_ascii=False, indent=indent)


def _escaped(character: str) -> str:
    return character if character.isprintable() else json.dumps(character)[1:-1]


def plain(value: object) -> str:
    """Format a value for display: strings and UTF-8 as text, None as "", and others as JSON."""
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return to_json(value)
    return to_json(value)


class Output:
    """The output of one command. Errors and logs go to stderr, never here."""

    def __init__(self, *, as_json: bool, file: IO[str] | None = None) -> None:
        self.file = file or sys.stdout
        self.as_json = as_json
        self.is_terminal = not as_json and self.file.isatty()

    @property
    def use_colour(self) -> bool:
        """Whether the output is a terminal that allows colour (https://no-color.org)."""
        return (
            self.is_terminal and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        )

    def console(self) -> Console:
        """A rich console on the same file."""
        from rich.console import Console

        return Console(file=self.file, no_color=not self.use_colour, highlight=False)

    def line(self, text: str) -> None:
        """Write and flush one line, so that the reader of a pipe sees it immediately."""
        self.file.write(text + "\n")
        self.file.flush()

    def raw(self, data: bytes) -> None:
        """Write bytes unchanged."""
        cast("TextIO", self.file).buffer.write(data)

    def show(self, data: object, text: str | None = None) -> None:
        """Print one result: `data` with --json, and otherwise `text`.

        If `text` is None, `data` is printed as a plain value. An empty `text` prints nothing.
        """
        if self.as_json:
            self.line(to_json(data, indent=2 if self.file.isatty() else None))
        elif text is None:
            self.value(data)
        elif text:
            self.line(text)

    def field(self, label: str, value: object) -> None:
        """Print a label and its value: aligned on a terminal, or tab-separated in a pipe."""
        label, text = printable(label), printable(plain(value))
        self.line(f"{label:<28} {text or '-'}" if self.is_terminal else f"{label}\t{text}")

    def paragraph(self, head: str, text: str) -> None:
        """Print `text` after `head`, wrapped to the terminal's width with a hanging indent."""
        indent = " " * (len(head) + 2)
        width = max(shutil.get_terminal_size().columns, len(indent) + 40)
        lines = textwrap.wrap(printable(text), width - len(indent)) or [""]
        self.line(f"{head}  " + f"\n{indent}".join(lines))

    def revision(self, data: Mapping[str, object]) -> None:
        """Print the result of a write: its revision, or all of `data` with --json."""
        revision = data["revision"]
        self.show(data, f"revision {revision}" if self.is_terminal else str(revision))

    def value(self, value: object) -> None:
        """Print a bare value. Control characters are escaped only on a terminal."""
        text = plain(value)
        self.line(printable(text, keep="\t\n\\") if self.is_terminal else text)

    def event(self, data: Mapping[str, object], fields: Sequence[object]) -> None:
        """Print one line of a stream: `data` with --json, and otherwise tab-separated `fields`."""
        if self.as_json:
            self.line(to_json(data))
        else:
            self.line("\t".join(printable(plain(field)) for field in fields))

    def table(
        self,
        rows: Iterable[Mapping[str, object]],
        columns: Mapping[str, str],
        *,
        right: Iterable[str] = (),
        empty: str = "",
        essential: int = 6,
    ) -> None:
        """Print rows as a table. `columns` maps each row key to its heading.

        JSON output has every key of the rows, and a pipe gets `columns` without headings. The other
        arguments apply only on a terminal: `right` names the right-aligned columns, and `empty` is
        printed if there are no rows.

        A narrow terminal drops columns from the right, but wraps the first `essential` columns
        instead. The default keeps every column of all but wide overviews, because the last column
        is often the most important.
        """
        found = list(rows)
        if self.as_json:
            self.line(to_json(found, indent=2 if self.file.isatty() else None))
        elif not self.is_terminal:
            for row in found:
                self.line("\t".join(printable(plain(row.get(key))) for key in columns))
        elif not found:
            self.line(empty)
        else:
            from folkmoot.cli.common.tables import FittingTable

            cells = [{key: printable(plain(row.get(key))) for key in columns} for row in found]
            last_first = tuple(columns)[essential:][::-1]
            table = FittingTable(columns, cells, right=right, expendable=last_first)
            self.console().print(table)
