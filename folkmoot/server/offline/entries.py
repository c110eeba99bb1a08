"""Decodes log entries into plain data, for listings and for reports of a failed entry."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from folkmoot.core.errors import FolkmootError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Group, Kind, decode_initialize
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.lease_scope import LeaseScope, acts_for_lease
from folkmoot.core.state.multiplexer import Multiplexer


def group_rows(batch: Batch, *, values: bool) -> Iterator[dict[str, Any]]:
    """Yield a row for each group of entries. With `values`, operations include their arguments."""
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
    """Return the row of one entry, and its operation if it is a command that can be decoded."""
    row = [row for row in group_rows(batch, values=True) if row["index"] <= index][-1]
    operations, at = row.pop("operations"), index - row["index"]
    del row["count"]
    is_command = row["kind"] == _kind(Kind.COMMANDS) and at < len(operations)
    operation = operations[at] if is_command and type(operations[at]) is list else None
    return {**row, "index": index}, operation


def describe_entry(batch: Batch, index: int, state: Multiplexer) -> dict[str, object]:
    """Return one entry's row, with its operation and its target resource, looked up in `state`.

    `resource_id` is None if the entry is not a command.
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
        "arguments": arguments,
    }


def _id_of(reference: Any, index: int, state: Multiplexer) -> int:
    """Return the ID of an entry's resource. A new resource's ID is the creating entry's index."""
    if type(reference) is int:
        return reference
    row = state.query(0, [DIRECTORY, "find", [reference[0]]])
    return index if row is None else int(row[1])


def _resource(reference: object, resource_id: int, state: Multiplexer) -> str:
    """Describe a resource in the words that error messages use."""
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
    """Return the group's session ID, if it has one, and its operations."""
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
    """Return the whole operation with `values`, or else a summary that counts its arguments."""
    resource, name, args, *fence = operation
    if values:
        return [resource, name, args, *fence]
    target = resource if type(resource) is int else f"{resource[1]} {resource[0]!r}"
    owner = f" for lease {LeaseScope(*fence[0]).lease}" if acts_for_lease(operation) else ""
    return f"{target} {name}/{len(args)}{owner}"
