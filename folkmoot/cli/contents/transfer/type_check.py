"""The type check for the import of a plain file.

A map of settings mixes types, so an existing key only has to keep its own. A new key is compared
with other keys only if they are evidently values of one type or class.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from typing import Any, cast

import anyio.lowlevel

from folkmoot.cli.common.values import SAMPLES, Codec, TypedValues, kind_name
from folkmoot.cli.contents.adapter_base import Adapter
from folkmoot.cli.contents.transfer.readers.source import LineError
from folkmoot.cli.contents.transfer.spool import Spool
from folkmoot.core.util.parsing import parse_boolean
from folkmoot.primitives.maps.map_entries import RawEntry

_ENTRIES_PER_CHECKPOINT = 1000
_RECORDS_MIN = 3
"""This many objects with identical fields are taken for instances of one class."""


async def check_types(
    target: Adapter,
    codec: Codec,
    spool: Spool,
    section: int,
    *,
    keeps_others: bool,
    overwrites: bool,
) -> None:
    """Compare each value with the one it replaces or, for a new key, with those that stay.

    New keys are not compared with other keys of the file, or an interrupted import of mixed types
    could not be repeated. Both sides are in key order, so the check streams. Without `overwrites`,
    existing keys are not checked.
    """
    if codec == "bytes" or not (samples := await target.samples(SAMPLES)):
        return

    def decode(*stored: bytes) -> tuple[object, ...]:
        return TypedValues.like(str(target), stored, codec).known

    kept = decode(*await _kept_samples(target, spool, section)) if keeps_others else ()
    fields, kept_fields = _class_fields(decode(*samples)), _class_fields(kept)
    async with aclosing(stored_entries(target)) as stored:
        old = await anext(stored, None)
        for count, new in enumerate(spool.entries(section)):
            while old is not None and old.key < new.key:
                old = await anext(stored, None)
            problem = ""
            if old is None or old.key != new.key:
                for value in decode(new.data):
                    problem = _new_problem(value, kept, kept_fields)
            elif overwrites and old.data != new.data:
                for before, value in zip(decode(old.data), decode(new.data), strict=False):
                    problem = _change_problem(value, before, fields)
            if problem:
                raise LineError(
                    spool.line_of(section, new.key),
                    f"key {target.label(new.key)!r:.60}: {target} {problem}: correct the file, or "
                    "pass --any-type to import it anyway",
                )
            if count % _ENTRIES_PER_CHECKPOINT == 0:
                await anyio.lowlevel.checkpoint()  # keeps the session alive


def _kind(value: object) -> str:
    """Name a value's type. Integers count as floats, as a setting may change from 1 to 0.5."""
    return kind_name(0.0 if type(value) is int else value)


def _change_problem(value: object, before: object, fields: set[Any]) -> str:
    if before is not None and _kind(before) != _kind(value):
        return f"holds {_kind(before)} there, but {value!r:.40} has a different type"
    return _missing(value, fields & before.keys()) if isinstance(before, dict) else ""


def _new_problem(value: object, others: Sequence[object], fields: set[Any]) -> str:
    kinds = {_kind(one) for one in others}
    if _kind(value) in kinds or not kinds - {"null"}:
        return _missing(value, fields)
    is_uniform = len(kinds) == 1 and (len(others) == SAMPLES or fields)
    if is_uniform or (isinstance(value, str) and kinds & _quoted_kinds(value)):
        there = " or ".join(sorted(kinds))
        return f"holds {there} under other keys, but {value!r:.40} has a different type"
    return ""


def _quoted_kinds(text: str) -> set[str]:
    """Return the types that a string would have without its quotes."""
    kinds = set()
    for parse in (parse_boolean, float):
        with suppress(ValueError):
            kinds.add(_kind(parse(text)))
    return kinds


def _class_fields(values: Sequence[object]) -> set[Any]:
    shapes = {frozenset(one if isinstance(one, dict) else ()) for one in values}
    return set(*shapes) if len(values) >= _RECORDS_MIN and len(shapes) == 1 else set()


def _missing(value: object, fields: set[Any]) -> str:
    if not isinstance(value, dict) or not (missing := fields - value.keys()):
        return ""
    names = ", ".join(sorted(map(repr, missing)))
    return f"holds objects that all have the same fields, but this one is missing {names}"


async def _kept_samples(target: Adapter, spool: Spool, section: int) -> list[bytes]:
    samples: list[bytes] = []
    async with aclosing(stored_entries(target)) as stored:
        async for entry in stored:
            if not spool.contains(section, entry.key):
                samples.append(entry.data)
            if len(samples) == SAMPLES:
                break
    return samples


def stored_entries(target: Adapter) -> AsyncGenerator[RawEntry]:
    """Return a resource's entries as a generator that can be closed early."""
    return cast("AsyncGenerator[RawEntry]", target.entries())
