"""Readers for import files: decompression, decoding, and plain JSON with line numbers."""

from __future__ import annotations

import codecs
import gzip
import json
import re
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import IO, Any, cast

from folkmoot.cli.contents.transfer.readers.limit import ValueLimit
from folkmoot.core.errors import UsageError
from folkmoot.primitives.values.json_form import DECODER
from folkmoot.transport.text import encoding_of

CHUNK_BYTES = 1 << 16
SIZE_MAX = 64 << 20
"""The limit for a run of whitespace, or a whole file that is not JSON."""
_CHARACTERS_PER_BYTE_MAX = 8
"""How many characters of indented or escaped JSON a stored byte may take, on average."""
_SPACE = re.compile(r"[ \t\r\n]*")
_TOKEN_CHARACTERS_MAX = 16
"""If the end of the buffer splits a JSON token, the parse error is at most this many characters
before that end.
"""
PASTED = {
    "\xa0": "replace the no-break space (U+00A0) on this or the previous line with a space",
    "```": "remove the Markdown fence",
}
"""The traces of text that was copied from a page, and their remedies."""

Notify = Callable[[str], None]
Member = tuple[int, str, Any]
"""The line, key and value of an object's member."""


class LineError(UsageError):
    """An error in an import file. Line 0 means that the position is unknown."""

    def __init__(self, line: int, problem: object) -> None:
        super().__init__(f"line {line}: {problem}" if line else str(problem))


def advice_at(text: str, line: int, mistakes: Mapping[str, str]) -> str:
    """Return a remedy for a syntax error, if its line or the previous one has a common mistake."""
    lines = "\n".join(text.split("\n", line)[max(line - 2, 0) : line])
    return next((f": {advice}" for mark, advice in mistakes.items() if mark in lines), "")


def check_size(size: int, line: int, what: str) -> None:
    """Raise LineError if `size` exceeds the limit."""
    if size > SIZE_MAX:
        raise LineError(line, f"{what} exceeds {SIZE_MAX >> 20} MiB: shorten or split it")


class _Input:
    """A file whose first bytes can be inspected, even if it is a pipe."""

    def __init__(self, file: IO[bytes], on_progress: Callable[[int], None]) -> None:
        self.head = file.read(16)
        self._file, self._on_progress, self._position = file, on_progress, 0

    def read(self, size: int) -> bytes:
        data = self.head[self._position : self._position + size]
        data += self._file.read(size - len(data))
        self._position += len(data)
        self._on_progress(self._position)
        return data

    def report(self, fraction: float) -> None:
        self._on_progress(int(fraction * self._position))


def _decompressed(file: _Input) -> Callable[[int], bytes]:
    if not file.head.startswith(b"\x1f\x8b"):
        return file.read
    archive = gzip.GzipFile(fileobj=cast("IO[bytes]", file), mode="rb")

    def read(size: int) -> bytes:
        try:
            return archive.read(size)
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise UsageError(
                f"the gzip data is truncated or corrupt ({error}): copy or create the file again"
            ) from None

    return read


class Source:
    """A forward-only reader of Unicode text, which may be compressed with gzip."""

    def __init__(
        self, file: IO[bytes], on_progress: Callable[[int], None], limit: ValueLimit | None = None
    ) -> None:
        self.line = 1
        self.limit = limit or ValueLimit()
        self._input = _Input(file, on_progress)
        self._read = _decompressed(self._input)
        self._size_bytes = self._line_count = self._reported_line = 0
        self._text, self._position = "", 0
        head = self._read(CHUNK_BYTES)
        self._decoder = codecs.getincrementaldecoder(encoding_of(head))()
        self._append(head)

    def peek(self, count: int = 1) -> str:
        """Skip whitespace and return the next characters, or "" at the end."""
        skipped, line = 0, self.line
        while True:
            if space := _SPACE.match(self._text, self._position):
                skipped += space.end() - self._position
                check_size(skipped, line, "the whitespace")
                self._advance(space.end())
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

    def expect_end(self) -> None:
        """Raise LineError unless only whitespace remains."""
        if self.peek():
            raise LineError(self.line, "text follows the JSON document: put all keys in one")

    def value(self) -> Any:
        """Consume and return one JSON value."""
        self.peek()
        while True:
            edge = len(self._text) - _TOKEN_CHARACTERS_MAX
            try:
                value, end = DECODER.raw_decode(self._text, self._position)
            except json.JSONDecodeError as error:
                may_continue = error.pos >= edge or error.msg.startswith("Unterminated string")
                if may_continue and self._fill_value():
                    continue
                line = self.line + self._text.count("\n", self._position, error.pos)
                problem = f"invalid JSON: {error.msg.removesuffix(' at').removesuffix(' starting')}"
                if line != self.line:
                    problem += f", in the value that starts on line {self.line}"
                if may_continue and not self._text[error.pos :].rstrip().endswith(("]", "}")):
                    problem += "; the file may be truncated"
                raise LineError(line, problem) from None
            except RecursionError:
                raise LineError(self.line, "the value is nested too deeply") from None
            except ValueError as error:
                raise LineError(self.line, error) from None
            if end < edge or not self._fill():  # a number may continue in the next chunk
                self._check_value(end)
                self._advance(end)
                return value

    def rest(self) -> str:
        """Return the remaining text, padded so that it keeps its line numbers."""
        while self._size_bytes <= SIZE_MAX and self._fill(SIZE_MAX - self._size_bytes):
            pass
        check_size(self._size_bytes, 0, "the file, which is not JSON,")
        text = "\n" * (self.line - 1) + self._text[self._position :]
        self._text, self._position, self._line_count = "", 0, text.count("\n") + 1
        return text

    def report_line(self, line: int) -> None:
        """Show how far the text that `rest` returned has been processed."""
        if self._line_count and line > self._reported_line + self._line_count // 1000:
            self._reported_line = line
            self._input.report(min(1, line / self._line_count))

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position

    @property
    def _pending(self) -> int:
        return len(self._text) - self._position

    def _fill_value(self) -> bool:
        """Read more of an incomplete JSON value. Return False at the end of the file."""
        self._check_value(len(self._text))
        return self._fill(self._pending)

    def _check_value(self, end: int) -> None:
        """Raise LineError if the JSON value, which reaches at least to `end`, is too large.

        Each item of an array or object takes at least a byte, and has a separator or a bracket.
        """
        if (length := end - self._position) <= CHUNK_BYTES:
            return
        items = sum(self._text.count(mark, self._position, end) for mark in ",:[{")
        if self.limit.is_exceeded(max(items, length // _CHARACTERS_PER_BYTE_MAX)):
            raise LineError(self.line, self.limit.problem)

    def _fill(self, size_bytes: int = 0) -> bool:
        chunk = self._read(max(CHUNK_BYTES, min(size_bytes, self._pending)))
        self._append(chunk)
        return bool(chunk)

    def _append(self, chunk: bytes) -> None:
        self._size_bytes += len(chunk)
        try:
            text = self._decoder.decode(chunk, final=not chunk)
        except UnicodeDecodeError as error:
            line = self.line + self._text.count("\n", self._position)
            line += error.object.count(b"\n", 0, error.start)
            problem = f"the text is not valid {error.encoding.upper()}: save the file as UTF-8"
            raise LineError(line, f"{problem}. If it is compressed, only gzip is read") from None
        if chunk:
            self._text, self._position = self._text[self._position :] + text, 0


def _elements(source: Source, opening: str, closing: str) -> Iterator[None]:
    """Stop before each element of an object or array, which the caller must consume."""
    source.expect(opening)
    separator = source.expect(closing) if source.peek() == closing else ","
    while separator == ",":
        yield
        separator = source.expect("," + closing)


def json_keys(source: Source) -> Iterator[tuple[int, str]]:
    """Yield the line and key of each member of an object. The caller must consume its value."""
    for _ in _elements(source, "{", "}"):
        if source.peek() != '"':
            raise LineError(source.line, "invalid JSON: expected a key in double quotes")
        line, key = source.line, source.value()
        source.expect(":")
        yield line, key


def json_items(source: Source) -> Iterator[tuple[int, Any]]:
    """Yield the line and value of each item of an array without loading all of it."""
    for _ in _elements(source, "[", "]"):
        source.peek()
        yield source.line, source.value()


def json_members(source: Source) -> Iterator[Member]:
    """Yield the members of one JSON object without loading all of it.

    If the items of a list are separate values, each is yielded in a list of its own.
    """
    for line, key in json_keys(source):
        if source.limit.splits_lists and source.peek() == "[":
            yield from ((line, key, [item]) for _, item in json_items(source))
        else:
            yield line, key, source.value()
    source.expect_end()
