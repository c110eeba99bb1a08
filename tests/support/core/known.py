"""The versions and state machine operations that a server reports when it asks to join."""

from __future__ import annotations

from folkmoot.core.protocol.levels import Calls, Levels, calls_of
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.resources.directory import shapes_of


def known_by(registry: Registry) -> tuple[Levels, Calls]:
    return registry.levels, calls_of(shapes_of(registry.machines))
