"""Describes a stalled process that keeps what others wait for, and the remedy."""

from __future__ import annotations

from folkmoot.core.diagnostics.status import HELD_ITEMS, ProcessHolder

_SHOWN_MAX = 10
_TYPES_WITH_TTL = frozenset({"lock", "read_write_lock", "semaphore", "queue", "schedule"})
_PREVENTION = (
    "To have a stalled process replaced in future, open its cluster with "
    'session_lifetime="heartbeat", or set FOLKMOOT_CLIENT_SESSION_LIFETIME=heartbeat.'
)


def describe_holder(holder: ProcessHolder) -> str:
    """Say who holds what, and why it is not released."""
    items = [
        HELD_ITEMS[word].format(f"{type_name.replace('_', ' ')} {name!r}")
        for word, type_name, name in holder["items"]
    ]
    listed = ", ".join(items[:_SHOWN_MAX]) + (" and more" if items[_SHOWN_MAX:] else "")
    state = f"has been silent for {holder['silent_ms'] / 1000:,.0f} s, and holds"
    if holder["has_ended"]:
        state = "has ended, but its process still holds"
    return f"session {holder['session_id']} of {holder['name']} {state} {listed}"


def remedy_for_holder(holder: ProcessHolder) -> str:
    """Say how to free what the process holds."""
    process = f"process {holder['pid']}" if holder["pid"] else f"the process of {holder['name']}"
    return f"kill {process}, or resume it if it is stopped"


def advice_for_holder(holder: ProcessHolder) -> str:
    """Say how to free what the process holds, and how to keep it from blocking others again."""
    remedy = remedy_for_holder(holder)
    advice = f"{remedy[0].upper()}{remedy[1:]}."
    if not holder["has_ended"]:  # otherwise, it may be running and sending heartbeats
        advice += f" {_PREVENTION}"
    if any(word == "computations" for word, _, _ in holder["items"]):
        advice += " Deleting a key ends its computation: `folkmoot locks` lists the keys."
    if all(type_name in _TYPES_WITH_TTL for _, type_name, _ in holder["items"]):
        advice += " To limit how long Python code holds these, pass ttl= to hold() or worker()."
    return advice
