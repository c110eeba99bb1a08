"""A picklable description of a resource handle, from which any cluster can open it again."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core import lazy_attrs


@lazy_attrs.frozen
class ResourceRecipe:
    """The arguments that a resource handle was created with."""

    name: str
    type_name: str
    type_version: int
    config: Mapping[str, object]
    machine: type | None

    @classmethod
    def of(cls, handle: Any) -> ResourceRecipe:
        """Describe a handle."""
        target = handle.target
        return cls(
            target.name, target.type_name, target.type_version, handle.arguments, handle.machine
        )

    def __call__(self, cluster: Any) -> Any:
        """Return the handle for the described resource in `cluster`, an async `Cluster`."""
        handle = cluster.client.resource(self.name, self.type_name, self.type_version, self.config)
        handle.machine = self.machine or handle.machine
        return handle
