"""What clients and servers agree on about the arguments of a built-in resource, such as `permits=`.

Pure: no I/O, no clock, no randomness. `core/state/resources/arguments.py` has the rule.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

ARGUMENTS_LEVEL = 9
"""From this feature level, arguments bind each call. Before, they applied only at creation."""
TYPES_WITH_ARGUMENTS = frozenset(
    {
        *("barrier", "counter", "double_barrier", "lock", "map"),
        *("queue", "rate_limiter", "semaphore", "sorted_map", "topic"),
    }
)
RETENTION = frozenset(
    {"age_ms", "bytes", "count", "dead_letters", "history", "history_bytes", "remove_idle"}
)
"""The settings that decide how much a resource keeps for its readers. All others are limits."""
STORING_COMMANDS = {
    "counter": frozenset({"add", "set", "compare_and_set", "wait_for"}),
    "lock": frozenset({"acquire"}),
    "queue": frozenset(
        {"put", "folkmoot_put", "folkmoot_put_keeping", "retry", "take", "folkmoot_take"}
    ),
    "semaphore": frozenset({"acquire", "drain"}),
}
"""For each type whose limits a proxy can omit, the commands that store them.

Each is its machine's `folkmoot_limited`.
"""


def limits_in(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments that are not retention."""
    return {name: value for name, value in arguments.items() if name not in RETENTION}
