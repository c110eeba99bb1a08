"""The read-only part of the resource directory that access checks and quotas use.

Pure: no I/O, no clock, no randomness.
"""

from collections.abc import Mapping
from typing import Protocol

from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.resources.resource_types import ResourceTypes


class ResourceLookup(Protocol):
    """Finds resources and their types."""

    resources: dict[int, Resource]
    types: ResourceTypes

    @property
    def folkmoot_actions(self) -> Mapping[str, str]:
        """The right that each directory operation requires."""

    def named(self, name: str) -> Resource | None:
        """Return the resource with this name, if it exists."""
