"""Find out how a resource's values are encoded."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import TYPE_CHECKING

from folkmoot.cli.common.values import TypedValues
from folkmoot.core.errors import PermissionDenied, UsageError
from folkmoot.primitives.values.stored_values import StoredCodec, StoredInfo, describe_stored

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster


async def stored_info(cluster: Cluster, name: str, timeout_s: float | None) -> StoredInfo | None:
    """Return a resource's type and codec, or None if it is absent or we may only write to it."""
    try:
        return await describe_stored(cluster.client, name, timeout=timeout_s)
    except PermissionDenied:
        return None


async def typed_values(
    cluster: Cluster,
    type_name: str,
    name: str,
    samples: Iterable[bytes],
    explicit: str | None,
    timeout_s: float | None,
) -> TypedValues:
    """Return a converter for a resource's values.

    The codec comes from --codec (`explicit`), else from the resource's codec record, else from the
    sample values. Raises AmbiguousCodec if the samples do not determine it.
    """
    info = None if explicit else await stored_info(cluster, name, timeout_s)
    return TypedValues.of(f"{type_name} {name!r}", info.codec if info else None, samples, explicit)


async def check_write_codec(
    cluster: Cluster, name: str, explicit: str | None, timeout_s: float | None
) -> None:
    """Raise UsageError if --codec differs from the resource's recorded codec, which readers use."""
    info = await stored_info(cluster, name, timeout_s) if explicit else None
    if info and info.codec and StoredCodec(name, info.codec).name != explicit:
        raise UsageError(
            f"{info.type_name} {name!r} records codec {info.codec}, so readers would misread a "
            f"value in {explicit}: omit --codec, or correct the record with "
            f"`folkmoot codec {shlex.quote(name)} {explicit}`"
        )
