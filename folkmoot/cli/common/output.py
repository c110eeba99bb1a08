"""The output of commands: tables on a terminal, tab-separated lines in a pipe, JSON on request.

The three forms say the same. Columns and keys are an interface: they are added to, and never change
their meaning. What comes out of the cluster was written by others, so on a terminal and in tables
control characters are shown, not obeyed.
"""

from __future__ import annotations

import base64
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
    """One JSON document, without characters that a terminal would obey."""
    text = json.dumps(jsonable(value), ensure_ascii=False, indent=indent)
    if text.isprintable():
        return text
    return _BEYOND_ASCII.sub(lambda found: _escaped(found[0]), text)


def _escaped(character: str) -> str:
    return character if character.isprintable() else json.dumps(character)[1:-1]


def plain(value: object) -> str:
    """A value as a person reads it: text as it is, nothing as "", the rest as JSON."""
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
        """Colour is for terminals that want it (https://no-color.org)."""
        return (
            self.is_terminal and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        )

    def console(self) -> Console:
        """A rich console on the same file."""
        from rich.console import Console

        return Console(file=self.file, no_color=not self.use_colour, highlight=False)

    def line(self, text: str) -> None:
        """Write one line at once: the reader of a pipe must not wait for a full buffer."""
        if self.as_json and getattr(self.file, "encoding", None) not in (None, "utf-8", "UTF-8"):
            # The stream's own escapes, such as \xe9, are not valid JSON.
            text = _BEYOND_ASCII.sub(lambda found: json.dumps(found[0])[1:-1], text)
        self.file.write(text + "\n")
        self.file.flush()

    def raw(self, data: bytes) -> None:
        """Write bytes unchanged."""
        cast("TextIO", self.file).buffer.write(data)

    def show(self, data: object, text: str | None = None) -> None:
        """One result: `data` as JSON, else `text`, which is empty for what needs no words in a
        pipe."""
        if self.as_json:
            self.line(to_json(data, indent=2 if self.file.isatty() else None))
        elif text is None:
            self.value(data)
        elif text:
            self.line(text)

    def field(self, label: str, value: object) -> None:
        """One of several fields of one thing: aligned on a terminal, tab-separated in a pipe."""
        label, text = printable(label), printable(plain(value))
        self.line(f"{label:<28} {text or '-'}" if self.is_terminal else f"{label}\t{text}")

    def paragraph(self, head: str, text: str) -> None:
        """A sentence or more behind a head, on a terminal: further lines stand below the text."""
        indent = " " * (len(head) + 2)
        width = max(shutil.get_terminal_size().columns, len(indent) + 40)
        lines = textwrap.wrap(printable(text), width - len(indent)) or [""]
        self.line(f"{head}  " + f"\n{indent}".join(lines))

    def revision(self, data: Mapping[str, object]) -> None:
        """What a change answers: its revision."""
        revision = data["revision"]
        self.show(data, f"revision {revision}" if self.is_terminal else str(revision))

    def value(self, value: object) -> None:
        """A value itself: unchanged in a pipe, made harmless on a terminal."""
        text = plain(value)
        self.line(printable(text, keep="\t\n\\") if self.is_terminal else text)

    def event(self, data: Mapping[str, object], fields: Sequence[object]) -> None:
        """One of a stream of results: a JSON object per line, else tab-separated fields."""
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
        note: str = "",
        essential: int = 6,
    ) -> None:
        """Rows as a table. `columns` maps each key to its heading; a heading stands on terminals
        only.

        JSON has all keys of the rows, and a terminal as many of the first as fit. `right` names
        columns that are aligned to the right; `empty` is said (on a terminal) when there are no
        rows, and `note` below the table. The first `essential` columns are wrapped, never left out.
        The default covers all but wide overviews, because the last column is often the answer.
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
            if note:
                self.line(note)
