"""Click parameter types, and suggestions for an unknown command name."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Callable, Collection
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from folkmoot.core.util.parsing import parse_duration, parse_size


def _parse(parser: Callable[[str], object], value: object) -> Any:
    try:
        return parser(value) if isinstance(value, str) else value
    except ValueError as error:
        raise click.BadParameter(f"{value!r}: {error}.") from None


class Number(click.FloatRange):
    """A finite number of seconds within bounds, or a duration such as 5s."""

    name = "number"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Return the number, or fail."""
        number: float = super().convert(_parse(parse_duration, value), param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a valid {self.name}.", param, ctx)
        return number

    def _describe_range(self) -> str:
        return "" if self.min is None and self.max is None else super()._describe_range()


class Whole(click.IntRange):
    """A whole number within bounds."""

    name = "whole number"


class Size(Whole):
    """A whole number within bounds, or a size such as 1GB."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the amount, or fail."""
        return int(super().convert(_parse(parse_size, value), param, ctx))


class Days(Whole):
    """A whole number of days within bounds, or a duration such as 30d."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the days, or fail."""
        if isinstance(value, str) and value.strip()[-1:].isalpha():
            with contextlib.suppress(ValueError):
                days = parse_duration(value) / 86_400
                if not days.is_integer():
                    self.fail(f"{value!r} is not a whole number of days.", param, ctx)
                value = int(days)
        return int(super().convert(value, param, ctx))


class Name(click.types.StringParamType):
    """A resource name or key. A shell can pass arbitrary bytes, so invalid UTF-8 is rejected."""

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> str:
        """Return the name, or fail."""
        try:
            return bytes_of(super().convert(value, param, ctx)).decode()
        except UnicodeDecodeError:
            self.fail(f"{value!r} is not valid UTF-8, which names and keys must be.", param, ctx)


class DataDirectory(click.Path):
    """A server's data directory, given as a path or as a `shared://` URL."""

    def __init__(self) -> None:
        super().__init__(path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the directory's path."""
        from folkmoot.client.url import shared_path

        return super().convert(shared_path(str(value)) or value, param, ctx)


def moment(
    context: click.Context, parameter: click.Parameter, value: str | None
) -> int | datetime | None:
    """Parse a log index or an ISO 8601 time. A time without a zone is local."""
    if value is None or value.isdecimal():
        return None if value is None else int(value)
    try:
        return datetime.fromisoformat(value).astimezone()
    except (ValueError, OverflowError):
        raise click.BadParameter(
            f"{value!r} is not a log index or a time such as 2026-12-24T03:00:11.",
            context,
            parameter,
        ) from None


def bytes_of(word: str) -> bytes:
    """Encode an argument as UTF-8, or recover its original bytes if Python could not decode it."""
    try:
        return word.encode()
    except UnicodeEncodeError:  # surrogate escapes for bytes that are invalid in the locale
        return os.fsencode(word)


class Key(Name):
    """A key argument. If it is missing, the error suggests the `items` command."""

    def get_missing_message(self, param: click.Parameter, ctx: click.Context | None = None) -> str:
        """Return a hint on how to print all entries."""
        return "`folkmoot items MAP` prints all of them."


_GUESSES = {
    "put": "set",
    "delete": "del",
    "rm": "delete",
    "move": "transfer",
    "backup": "snapshot save",
    "save": "snapshot save",
    "restore": "snapshot restore",
    "clear": "cancel",  # its help explains how to empty a queue
    "purge": "cancel",
}
"""Words that users try as commands, and the commands that they mean."""


def command_meant(word: str, commands: Collection[str]) -> str:
    """Return the command that the user probably meant by an unknown `word`, or ""."""
    from folkmoot.core.diagnostics.usage_hints import corrected

    meant = _GUESSES.get(word.lower(), "").split()
    for at, command in enumerate(meant):
        if command in commands:
            return " ".join(meant[at:])
    return corrected(word, commands)


NAME = Name()
KEY = Key()
SECONDS = Number(min=0, min_open=True)
