"""Write resources to an export file."""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, TextIO, cast

from folkmoot.cli.common.encoding import stored_info
from folkmoot.cli.common.exits import Absent
from folkmoot.cli.common.slow_reader import make_room
from folkmoot.cli.contents.adapter_base import Adapter, Record
from folkmoot.cli.contents.adapters import ADAPTERS
from folkmoot.cli.contents.resources import look_up
from folkmoot.cli.contents.transfer.export_format import MARK, VERSION, Section, to_line
from folkmoot.core.errors import ResourceTypeError
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.values.encoding import CodecName
from folkmoot.primitives.values.stored_values import AmbiguousCodec
from folkmoot.runtime.system import disk

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster, ResourceInfo


def _why_skipped(info: ResourceInfo, is_past: bool) -> str:
    """Return why a resource cannot be exported, or "" if it can."""
    if info.type_name in ADAPTERS:
        return ADAPTERS[info.type_name].why_not_restored if is_past else ""
    if info.type_name in ("queue", "topic"):
        return "its delivery state is tied to this cluster's log; use `folkmoot snapshot save`"
    if any(machine.type_name == info.type_name for machine in BUILTIN_MACHINES):
        return "it coordinates this cluster's clients and holds no portable data"
    return "only its own state machine can read it; use `folkmoot snapshot save`"


async def select(
    cluster: Cluster,
    names: Sequence[str],
    prefixes: Sequence[str],
    timeout_s: float,
    *,
    is_past: bool = False,
) -> list[ResourceInfo]:
    """Return the resources in name order. Each name and prefix must match something."""
    found = {}
    absent = "at that point, there was no resource" if is_past else "there is no resource"
    for name in names:
        if (info := await look_up(cluster, name, timeout_s)) is None:
            raise Absent(f"{absent} {name!r}")
        if reason := _why_skipped(info, is_past):
            raise ResourceTypeError(f"cannot export {info.type_name} {name!r}: {reason}")
        found[name] = info
    for prefix in prefixes:
        if not (matches := await cluster.resources(prefix=prefix, timeout=timeout_s)):
            raise Absent(f"{absent} whose name starts with {prefix!r}")
        found |= {info.name: info for info in matches}
    return [found[name] for name in sorted(found)]


class Export:
    """One export in progress."""

    def __init__(self, file: IO[bytes], on_progress: Callable[[int], None]) -> None:
        self.sections: list[Section] = []
        self.skipped: list[Record] = []
        self._file, self._on_progress = file, on_progress
        self._count = 0

    async def write(
        self,
        cluster: Cluster,
        resources: list[ResourceInfo],
        timeout_s: float,
        *,
        is_past: bool = False,
        prefixes: Sequence[str] = (),
    ) -> None:
        """Write the whole file. Its last line is missing unless everything succeeds."""
        self._file.write(to_line({MARK: VERSION, **({"prefixes": prefixes} if prefixes else {})}))
        for info in resources:
            if reason := _why_skipped(info, is_past):
                self._skip(f"{info.type_name} {info.name!r}", reason)
            else:
                source = ADAPTERS[info.type_name](cluster, info.name, timeout_s)
                await self._write_section(source, is_live=not is_past)
        self._file.write(
            to_line({"end": True, "resources": len(self.sections), "entries": self._count})
        )

    async def _write_section(self, source: Adapter, *, is_live: bool) -> None:
        info = await stored_info(source.cluster, source.name, source.timeout_s)
        codec, encoding = info.codec if info else None, await _encoding(source)
        section = Section(source.name, type(source), codec, encoding, await source.settings())
        self.sections.append(section)
        self._file.write(to_line(section.heading()))
        owned = 0
        async for entry in source.exported(is_live=is_live):
            if entry.owned:
                owned += 1
                continue
            self._file.write(to_line(section.to_record(entry)))
            await make_room(self._file)
            section.count += 1
            self._count += 1
            if self._count % 1000 == 0:
                self._on_progress(self._count)
        if owned:
            self._skip(f"{owned} of the entries of {source}", "they end with their owner's session")

    def _skip(self, what: str, reason: str) -> None:
        self.skipped.append({"skipped": what, "reason": reason})
        self._file.write(to_line(self.skipped[-1]))


async def _encoding(source: Adapter) -> CodecName:
    """Choose the codec that converts the resource's stored values for the export file.

    Any choice is lossless. If the codec is ambiguous, the values are exported as bytes, so that
    nobody edits a wrongly decoded value.
    """
    try:
        return (await source.values(None)).codec
    except AmbiguousCodec:
        return "bytes"


@contextmanager
def open_output(name: str, stdout: IO[str] | None = None) -> Iterator[IO[bytes]]:
    """Open standard output, a pipe, or a file that replaces `name` only if the block succeeds."""
    if name == "-":
        yield cast("TextIO", stdout or sys.stdout).buffer
        return
    if disk.is_special(name):
        with open(name, "wb") as stream:
            yield stream
        return
    path = Path(name).resolve()
    try:
        descriptor, partial = tempfile.mkstemp(".partial", f"{path.name[:50]}.", path.parent)
    except OSError as error:
        raise OSError(error.errno, error.strerror, name) from None
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            disk.sync(descriptor)
        with suppress(FileNotFoundError):
            shutil.copymode(path, partial)
        disk.replace(partial, path)
    finally:
        Path(partial).unlink(missing_ok=True)
