"""The reader for .env files. It expands the file's own variables, never the environment's."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator

from dotenv.parser import Binding, parse_stream

from folkmoot.cli.contents.transfer.readers.limit import ValueLimit
from folkmoot.cli.contents.transfer.readers.source import LineError, Member, Notify, check_size

_REFERENCE = re.compile(r"(?<![\\$])\$\{([\w.-]+)\}|\$\{")
"""Matches `${NAME}` and captures the name. Any other `${`, such as an escaped one or one with a
default, matches without a name and is rejected, because .env dialects disagree about those.
"""
_BARE_REFERENCE = re.compile(r"\$[$A-Za-z_]")
_OPENING_QUOTE = re.compile(r"""\s*+[^\n=#]*+=[ \t]*+(['"])""")
_QUOTED = {quote: re.compile(rf"(?:[^\\{quote}]++|\\.)*+", re.DOTALL) for quote in "'\""}
_INVALID = "expected KEY=VALUE, with any quotes closed"


def env_members(text: str, limit: ValueLimit, notify: Notify) -> Iterator[Member]:
    """Yield the assignments, with each `${NAME}` outside single quotes expanded."""
    values: dict[str, str] = {}
    size_bytes, has_notified = len(text.encode()), False
    for line, key, value, is_literal in _assignments(text, limit):
        if is_literal:
            values[key] = value
        else:
            for reference in _REFERENCE.finditer(value):
                if reference[1] not in values:
                    raise _unresolved(line, key, reference[1])
                size_bytes += len(values[reference[1]].encode())
                check_size(size_bytes, line, "with its variables expanded, the file")
            values[key] = _REFERENCE.sub(lambda found: values[found[1]], value)
            if not has_notified and _BARE_REFERENCE.search(value):
                has_notified = True
                notify(f"the $ in {key!r:.60} is kept as text: only ${{NAME}} is expanded")
        yield line, key, values[key]


def _unresolved(line: int, key: str, name: str | None) -> LineError:
    problem = "has a reference that is not a plain ${NAME}"
    if name:
        problem = f"refers to {name!r:.60}, which no earlier line defines"
    advice = "write the value out, or put it in single quotes to keep the text"
    return LineError(line, f"{key!r:.60} {problem}: {advice}")


def _statements(text: str, limit: ValueLimit) -> Iterator[Binding]:
    """Yield dotenv's parsed statements, first rejecting a quote that is closed too late or never.

    The parser needs 150 bytes of memory for each character after an opening quote.
    """
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    statements, position = parse_stream(io.StringIO(text)), 0
    while True:
        if quote := _OPENING_QUOTE.match(text, position):
            start = quote.end()
            if text.find(quote[1], start) < 0:
                raise LineError(text.count("\n", 0, start) + 1, _INVALID)
            if (quoted := _QUOTED[quote[1]].match(text, start)) and limit.is_exceeded(
                len(quoted[0])
            ):
                raise LineError(text.count("\n", 0, start) + 1, limit.problem)
        try:
            statement = next(statements, None)
        except MemoryError:
            line = text.count("\n", 0, quote.end() if quote else position) + 1
            raise LineError(line, "the value is too long: check its closing quote") from None
        if statement is None:
            return
        position += len(statement.original.string)
        yield statement


def _assignments(text: str, limit: ValueLimit) -> Iterator[tuple[int, str, str, bool]]:
    """Yield each line number, key and value, and whether the value is in single quotes."""
    for key, value, (written, line), is_invalid in _statements(text, limit):
        statement = written.lstrip()
        number = line + written[: len(written) - len(statement)].count("\n")
        if is_invalid or (key is not None and value is None):
            # The line is not quoted, because it may hold a secret.
            raise LineError(number, _INVALID)
        if key is None or value is None:
            continue
        yield number, key, value, statement.partition("=")[2].lstrip().startswith("'")
