"""Select the adapter for a resource."""

from __future__ import annotations

from typing import TYPE_CHECKING

from folkmoot.cli.common.encoding import stored_info
from folkmoot.cli.contents import map_adapters, other_adapters
from folkmoot.cli.contents.adapter_base import Adapter
from folkmoot.core.errors import ResourceTypeError, UsageError

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster

_ALL: tuple[type[Adapter], ...] = (
    map_adapters.MapAdapter,
    map_adapters.SortedMapAdapter,
    map_adapters.CounterMapAdapter,
    map_adapters.MultiMapAdapter,
    map_adapters.SetAdapter,
    other_adapters.ListAdapter,
    map_adapters.TreeAdapter,
    map_adapters.ValueAdapter,
    other_adapters.CounterAdapter,
    other_adapters.IdGeneratorAdapter,
)
ADAPTERS = {adapter.type_name: adapter for adapter in _ALL}


async def open_adapter(
    cluster: Cluster, name: str, kind: str | None, timeout_s: float, default: str | None = "map"
) -> Adapter:
    """Return the adapter for `kind`, else for the resource's type, else for `default`."""
    if kind is None:
        info = await stored_info(cluster, name, timeout_s)
        kind = info.type_name if info else default
    if kind is None:
        raise UsageError(
            f"there is no resource {name!r}: to create it, pass --kind with set, list, multi_map "
            "or counter_map"
        )
    if kind not in ADAPTERS:
        error = ResourceTypeError(
            f"{name!r} is a {kind}, not a data primitive: `folkmoot inspect` shows its state"
        )
        if kind == "queue":
            vars(error)["hint"] = "to list or delete its jobs, see `folkmoot queue cancel --help`"
        raise error
    return ADAPTERS[kind](cluster, name, timeout_s)
