"""Readers for import files: text decoding, and plain JSON and TOML objects with line numbers."""

from __future__ import annotations

import codecs
import datetime
import json
import re
import tomllib
from collections.abc import Callable, Iterator
from typing import IO, Any

from folkmoot.core.errors import UsageError
from folkmoot.primitives.values.json_form import DECODER

CHUNK_BYTES = 1 << 16
RECORD_CHARACTERS_MAX = 64 << 20
"""Limits the memory that one line or value of a malformed file can take."""
_SPACE = re.compile(r"[ \t\r\n]*")
_TOKEN_CHARACTERS_MAX = 16
"""A JSON token that is cut by the end of the buffer fails within this distance from it."""

Member = tuple[int, str, Any]
"""The line, key and value of an object's member."""


class LineError(UsageError):
    """An error in an import file. Line 0 means that the position is unknown."""

    def __init__(self, line: int, problem: object) -> None:
        super().__init__(f"line {line}: {problem}" if line else str(problem))


class Source:
    """A forward-only reader of UTF-8 text, or of UTF-16 with a BOM as PowerShell writes it."""

    def __init__(self, file: IO[bytes], on_progress: Callable[[int], None]) -> None:
        self.line = 1
        self._file = file
        self._on_progress = on_progress
        self._text, self._position, self._read_bytes = "", 0, 0
        head = file.read(CHUNK_BYTES)
        is_wide = head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        self._decoder = codecs.getincrementaldecoder("utf-16" if is_wide else "utf-8-sig")()
        self._append(head)

    def peek(self, count: int = 1) -> str:
        """Skip whitespace and return the next characters, or "" at the end."""
        while True:
            space = _SPACE.match(self._text, self._position)
            self._advance(space.end() if space else self._position)
            if len(self._text) - self._position >= count or not self._fill():
                return self._text[self._position : self._position + count]

    def expect(self, characters: str) -> str:
        """Consume and return one of these characters."""
        found = self.peek()
        if not found or found not in characters:
            expected = " or ".join(map(repr, characters))
            instead = repr(found) if found else "the end of the file"
            raise LineError(self.line, f"invalid JSON: expected {expected}, found {instead}")
        self._position += 1
        return found

    def value(self) -> Any:
        """Consume and return one JSON value."""
        self.peek()
        while True:
            edge = len(self._text) - _TOKEN_CHARACTERS_MAX
            try:
                value, end = DECODER.raw_decode(self._text, self._position)
            except json.JSONDecodeError as error:
                may_continue = error.pos >= edge or error.msg.startswith("Unterminated string")
                if may_continue and self._fill():
                    continue
                line = self.line + self._text.count("\n", self._position, error.pos)
                problem = f"invalid JSON: {error.msg.removesuffix(' at').removesuffix(' starting')}"
                if line != self.line:
                    problem += f", in the value that starts on line {self.line}"
                if may_continue:
                    problem += "; the file may be truncated"
                raise LineError(line, problem) from None
            except RecursionError:
                raise LineError(self.line, "the value is nested too deeply") from None
            except ValueError as error:
                raise LineError(self.line, error) from None
            if end < edge or not self._fill():  # a number may continue in the next chunk
                self._advance(end)
                return value

    def rest(self) -> str:
        """Return the remaining text, padded so that it keeps its line numbers."""
        while self._fill():
            pass
        return "\n" * (self.line - 1) + self._text[self._position :]

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position

    def _fill(self) -> bool:
        pending = len(self._text) - self._position
        if pending > RECORD_CHARACTERS_MAX:
            limit = f"{RECORD_CHARACTERS_MAX >> 20} MiB"
            raise LineError(self.line, f"a JSON value or TOML file exceeds {limit}: split it")
        chunk = self._file.read(max(CHUNK_BYTES, pending))
        self._append(chunk)
        return bool(chunk)

    def _append(self, chunk: bytes) -> None:
        try:
            text = self._decoder.decode(chunk, final=not chunk)
        except UnicodeDecodeError as error:
            line = self.line + self._text.count("\n", self._position)
            line += error.object.count(b"\n", 0, error.start)
            problem = f"the text is not valid {error.encoding.upper()}: save the file as UTF-8"
            raise LineError(line, problem) from None
        if chunk:
            self._text, self._position = self._text[self._position :] + text, 0
            self._read_bytes += len(chunk)
            self._on_progress(self._read_bytes)


def json_members(source: Source) -> Iterator[Member]:
    """Yield the members of one JSON object without loading all of it."""
    source.expect("{")
    separator = source.expect("}") if source.peek() == "}" else ","
    while separator == ",":
        if source.peek() != '"':
            raise LineError(source.line, "invalid JSON: expected a key in double quotes")
        line, key = source.line, source.value()
        source.expect(":")
        yield line, key, source.value()
        separator = source.expect(",}")
    if source.peek():
        raise LineError(source.line, "text follows the JSON object: put all keys in one object")


def toml_members(source: Source) -> Iterator[Member]:
    """Yield the top-level keys of a TOML document. Dates and times become ISO 8601 strings."""
    text = source.rest()
    try:
        document = _without_dates(tomllib.loads(text + "\n"))
    except (ValueError, RecursionError) as error:
        raise UsageError(
            f"invalid TOML: {error}; the file must be an export, or a JSON or TOML object"
        ) from None
    lines: dict[str, int] = {}  # tomllib reports no positions for valid input
    for number, line in enumerate(text.split("\n"), 1):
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
