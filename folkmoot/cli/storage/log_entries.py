"""The batches of a log, one line for each group in them: for `folkmoot log inspect --entries`."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from folkmoot.cli.common.output import plain
from folkmoot.core.errors import FolkmootError, StorageError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Group, Kind, decode_initialize
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations
from folkmoot.core.protocol.lease_scope import LeaseScope, acts_for_lease
from folkmoot.core.storage.live_copy import compacted_batches
from folkmoot.core.storage.segment import Segment, read_records
from folkmoot.transport.codec import unpack

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options
    from folkmoot.core.state.multiplexer import Multiplexer
    from folkmoot.core.storage.examination import Examination
    from folkmoot.core.storage.files import DirectoryFiles

ARGUMENTS_MAX = 300
"""Characters of an entry's arguments that are shown."""
COLUMNS = ("index", "term", "log_time", "kind", "count", "session", "operations")


def show_entries(
    options: Options, files: DirectoryFiles, found: Examination, first: int, *, values: bool
) -> None:
    """Print the groups of all batches that end at or behind `first`, as far as they verify.

    One line each: index of its first entry, term, log time, kind, count, session, operations.
    """
    for batch in _batches(options, files, found, first):
        for row in group_rows(batch, values=values):
            options.out.event(row, [row[column] for column in COLUMNS])


def _batches(
    options: Options, files: DirectoryFiles, found: Examination, first: int
) -> Iterator[Batch]:
    for start, batches in _read_listed(files, found, first):
        if first < start:  # compacted before the examination, or since
            yield from _compacted(options, files, first, start)
        with suppress(StorageError):  # the examination has reported the damage
            for batch in batches:
                yield batch
                first = batch.last_index + 1


def _read_listed(
    files: DirectoryFiles, found: Examination, first: int
) -> list[tuple[float, Iterator[Batch]]]:
    """Read the segments at once, before a server removes them. Each comes with its first index."""
    listed: list[tuple[float, Iterator[Batch]]] = []
    for segment in filter(None, (one.segment for one in found.segments)):
        with suppress(StorageError):
            if segment.last_index >= first:
                listed.append((segment.first_index, _batches_of(files, segment, first)))
    return listed or [(math.inf, iter(()))]


def _compacted(options: Options, files: DirectoryFiles, first: int, end: float) -> Iterator[Batch]:
    """Yield the compacted batches from the one that holds `first`, and before the entry `end`."""
    try:
        for batch in takewhile(lambda one: one.first_index < end, compacted_batches(files, first)):
            if batch.last_index >= first:
                yield batch
    except StorageError as error:
        options.notice(f"the compacted log cannot be listed: {error}")


def _batches_of(files: DirectoryFiles, segment: Segment, first: int) -> Iterator[Batch]:
    """Read from the batch that holds `first`, or the segment's first one, to the end."""
    start, _ = segment.span(first, 0)
    data = files.read(segment.name, start, segment.end - start)
    return read_records(data, segment, start, segment.name)


def group_rows(batch: Batch, *, values: bool) -> Iterator[dict[str, Any]]:
    """Yield what is known of each group."""
    index = batch.first_index
    for group in batch.groups:
        session, operations = _decoded(group, values)
        yield {
            "index": index,
            "term": batch.term,
            "log_time": batch.log_time,
            "kind": _kind(group.kind),
            "count": group.count,
            "session": session,
            "operations": operations,
        }
        index += group.count


def entry_in(batch: Batch, index: int) -> tuple[dict[str, object], list[object] | None]:
    """Return what is known of one entry; and its operation, if it is a command that decodes."""
    row = [row for row in group_rows(batch, values=True) if row["index"] <= index][-1]
    operations, at = row.pop("operations"), index - row["index"]
    del row["count"]
    is_command = row["kind"] == _kind(Kind.COMMANDS) and at < len(operations)
    operation = operations[at] if is_command and type(operations[at]) is list else None
    return {**row, "index": index}, operation


def entry_row(batch: Batch, index: int, state: Multiplexer) -> dict[str, object]:
    """Tell all about one entry. `state` knows the resource that it is for.

    `resource_id` is None where the entry is no command.
    """
    found, operation = entry_in(batch, index)
    if operation is None:
        return found | dict.fromkeys(("resource", "resource_id", "operation", "arguments"))
    reference, name, arguments, *_ = operation
    resource_id = _id_of(reference, index, state)
    return found | {
        "resource": _resource(reference, resource_id, state),
        "resource_id": resource_id,
        "operation": name,
        "arguments": shortened(plain(arguments)),
    }


def shortened(text: str) -> str:
    """Cut a text that is too long to be read."""
    return text if len(text) <= ARGUMENTS_MAX else f"{text[:ARGUMENTS_MAX]}... ({len(text)} in all)"


def _id_of(reference: Any, index: int, state: Multiplexer) -> int:
    """Return the id of the resource that an entry is for; it may be the one that creates it."""
    if type(reference) is int:
        return reference
    row = state.query(0, [DIRECTORY, "find", [reference[0]]])
    return index if row is None else int(row[1])


def _resource(reference: object, resource_id: int, state: Multiplexer) -> str:
    """Name a resource as errors do."""
    if resource_id == DIRECTORY:
        return "the directory"
    found = state.directory.resources.get(resource_id)
    if found is not None:
        return found.describe()
    if type(reference) is list:
        return f"{reference[1]} {reference[0]!r} (new)"
    return f"resource {reference}, which is gone"


def _kind(kind: int) -> str:
    try:
        return Kind(kind).name.lower()
    except ValueError:
        return f"kind {kind}"


def _decoded(group: Group, values: bool) -> tuple[int | None, list[object]]:
    """Return the session, if it is of one, and its operations: what they are, or with values."""
    try:
        if group.kind == Kind.COMMANDS:
            operations = decode_operations(group.payload)
            session_id: int = COMMANDS_HEADER.unpack_from(group.payload)[0]
            return session_id, [_operation(one, values) for one in operations]
        if group.kind in (Kind.EXPIRE_SESSION, Kind.CLOSE_SESSION):
            return unpack(group.payload)[0], []
        if values and group.payload and group.kind == Kind.INITIALIZE:
            return None, [list(decode_initialize(group))]
        if values and group.payload and group.kind == Kind.TICK:
            return None, [group.payload.hex()]
        if values and group.payload:
            return None, [unpack(group.payload)]
    except (FolkmootError, ValueError, TypeError, IndexError, KeyError) as error:
        return None, [f"does not decode: {error}"]
    return None, []


def _operation(operation: list[Any], values: bool) -> object:
    """[resource, name, ...]: with the arguments, or how many there are."""
    resource, name, args, *fence = operation
    if values:
        return [resource, name, args, *fence]
    target = resource if type(resource) is int else f"{resource[1]} {resource[0]!r}"
    owner = f" for lease {LeaseScope(*fence[0]).lease}" if acts_for_lease(operation) else ""
    return f"{target} {name}/{len(args)}{owner}"
