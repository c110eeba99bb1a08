"""Summarizes a snapshot's resources, sessions and leases, for commands that save or show backups.

Pure: no I/O, no clock, no randomness.

`survey` reads the whole snapshot, which also verifies every byte. It builds no state, so the state
machine types need not be registered.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.snapshot_data import RecordKind, SnapshotSource
from folkmoot.core.state.sessions.session_state import LEASE_RECORD


@lazy_attrs.define
class SurveyedResource:
    """One resource, and its share of the snapshot."""

    id: int
    name: str
    type_name: str
    version: int
    entries: int
    """The number of live entries, or 0 if the machine does not store its state as entries."""
    size_bytes: int
    """The size of the resource's record, plus the operations in its live entries."""


@lazy_attrs.define
class Survey:
    """The contents of a directory or a backup."""

    resources: dict[int, SurveyedResource] = attrs.field(factory=dict)
    """The resources by ID, in ascending order."""
    sessions: int = 0
    leases: int = 0


def survey(source: SnapshotSource) -> Generator[int, None, Survey]:
    """Summarize a snapshot, reading one record or one block of entries per step.

    Yields the number of entries read so far. Raises StorageCorrupt.
    """
    found = Survey()
    for kind, number, data in source.records():
        if kind == RecordKind.RESOURCE:
            found.resources[number] = _resource(number, data)
        elif kind == RecordKind.SESSION and _is_lease(number, data):
            found.leases += 1
        elif kind == RecordKind.SESSION:
            found.sessions += 1
        yield 0
    count = 0
    for items in source.items():
        for resource_id, operation in zip(items.resources, items.operations, strict=True):
            resource = found.resources.get(resource_id)
            if resource is not None:  # entries of deleted resources are not live
                resource.entries += 1
                resource.size_bytes += len(pack(operation))
        count += len(items.indexes)
        yield count
    return found


def _is_lease(number: int, data: bytes) -> bool:
    try:
        return bool(unpack(data)[0] == LEASE_RECORD)
    except (RemoteProtocolError, TypeError, LookupError) as error:
        raise StorageCorrupt(f"the record of session {number} does not decode: {error}") from error


def _resource(number: int, data: bytes) -> SurveyedResource:
    try:
        fields: list[Any] = unpack(data)
        resource_id, name, type_name, version, *_ = fields
        if [*map(type, fields[:4])] != [int, str, str, int] or resource_id != number:
            raise ValueError(f"it begins with {fields[:4]!r:.80}")
    except (RemoteProtocolError, TypeError, ValueError) as error:
        raise StorageCorrupt(f"the record of resource {number} is malformed: {error}") from error
    return SurveyedResource(number, name, type_name, version, 0, len(data))
