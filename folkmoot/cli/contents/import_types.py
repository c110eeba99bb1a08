"""The type check of `set`, applied to the import of a plain object."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import cast

import anyio.lowlevel

from folkmoot.cli.common.values import SAMPLES, Codec, TypedValues
from folkmoot.cli.contents.adapter_base import Adapter
from folkmoot.cli.contents.import_source import LineError
from folkmoot.cli.contents.import_spool import Spool
from folkmoot.core.errors import UsageError
from folkmoot.primitives.maps.map_entries import RawEntry

_ENTRIES_PER_CHECKPOINT = 1000


async def check_types(target: Adapter, codec: Codec, spool: Spool, section: int) -> None:
    """Compare each value with the one it replaces or, for a new key, with those that stay.

    New keys are not compared with other keys of the file, or an interrupted import of mixed types
    could not be repeated. Both sides are in key order, so the check streams.
    """
    if not (samples := await target.samples(SAMPLES)):
        return
    present = TypedValues.like(str(target), samples, codec)
    kept = TypedValues.like(str(target), await _kept_samples(target, spool, section), codec)
    async with aclosing(_entries(target)) as stored:
        old = await anext(stored, None)
        for count, new in enumerate(spool.entries(section)):
            while old is not None and old.key < new.key:
                old = await anext(stored, None)
            try:
                if old is None or old.key != new.key:
                    kept.check_encoded(new.data)
                elif old.data != new.data:
                    present.instead_of(new.key, old.data).check_encoded(new.data)
            except UsageError as error:
                advice = "correct the file, or pass --any-type to import it anyway"
                raise LineError(spool.line_of(section, new.key), f"{error}: {advice}") from None
            if count % _ENTRIES_PER_CHECKPOINT == 0:
                await anyio.lowlevel.checkpoint()  # keeps the session alive


async def _kept_samples(target: Adapter, spool: Spool, section: int) -> list[bytes]:
    samples: list[bytes] = []
    async with aclosing(_entries(target)) as stored:
        async for entry in stored:
            if not spool.contains(section, entry.key):
                samples.append(entry.data)
            if len(samples) == SAMPLES:
                break
    return samples


def _entries(target: Adapter) -> AsyncGenerator[RawEntry]:
    return cast("AsyncGenerator[RawEntry]", target.entries())
