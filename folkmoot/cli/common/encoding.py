"""Find out how a resource's values are encoded."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from folkmoot.api.stored_values import StoredInfo, describe_stored
from folkmoot.cli.common.values import TypedValues
from folkmoot.core.errors import PermissionDenied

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
    """Use --codec, else the codec record, else the samples. Raises AmbiguousCodec."""
    info = None if explicit else await stored_info(cluster, name, timeout_s)
    return TypedValues.of(f"{type_name} {name!r}", info.codec if info else None, samples, explicit)
