"""Finds the client and the name prefix that use the most of a limit, so a warning can name them.

Pure: no I/O, no clock, no randomness.

Large tables are sampled at even intervals, so the result is an estimate.
"""

from __future__ import annotations

import heapq
import re
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import NamedTuple, TypeVar

from folkmoot.core.diagnostics.lease_names import label_in
from folkmoot.core.diagnostics.status import LimitReading
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.state.access.policy import CLIENT
from folkmoot.core.state.sessions.session_state import Session

T = TypeVar("T")
SAMPLE_SIZE = 500
REUSE_S = 60.0
"""How long the names are reused for a limit whose usage exceeds SAMPLE_SIZE."""
_PREFIX_END = re.compile(r"[/:._ -]|\D(?=\d)")
"""The last character of a prefix: a separator, or the character before a number."""
_DEPTH_MAX = 6


class _Names(NamedTuple):
    client: str
    prefix: str = ""


class LargestUsers:
    """Fills in the `client` and `prefix` of readings."""

    def __init__(self, local: LocalMember, table: ConnectionTable) -> None:
        self._member = local
        self._table = table
        self._cache: dict[tuple[str, str], tuple[float, _Names]] = {}

    def add_names(self, warnings: Iterable[LimitReading], now: float) -> None:
        """Complete all current warnings in place, and forget those that have ended."""
        previous, self._cache = self._cache, {}
        for reading in warnings:
            key = reading["limit"], reading["client"]
            found_at, names = previous.get(key, (now, None))
            if names is None or reading["used"] <= SAMPLE_SIZE or now >= found_at + REUSE_S:
                found_at, names = now, self._find(reading)
            self._cache[key] = found_at, names
            reading["client"], reading["prefix"] = names

    def _find(self, reading: LimitReading) -> _Names:
        state, count, client = self._member.multiplexer, reading["used"], reading["client"]
        sessions, prefix = state.sessions, ""
        match reading["limit"]:
            case "resources":
                resources = _sample(state.directory.resources.values(), count)
                prefix = top_prefix(one.name for one in resources)
                client = _commonest(
                    one.creator if isinstance(one.creator, str) else "" for one in resources
                )
            case "quota_resources":
                charged = state.directory.quotas.resources_of(client)
                resources = _sample(charged, len(charged))
                prefix = top_prefix(one.name for one in resources if one.creator == client)
            case "sessions":
                client = _top_client(_sample(sessions, count))
            case "leases":
                client = _top_client(_sample(sessions.leases, count))
            case "tokens":
                client = _commonest(one.identity for one in sessions.policy.tokens.values())
            case "rules":
                client = _commonest(one.who for one in sessions.policy.rules)
            case "unacknowledged":
                client = _top_client(heapq.nlargest(1, sessions, key=lambda one: one.kept_bytes))
            case "deadlock_claims":
                client = _top_client(heapq.nlargest(1, sessions, key=lambda one: len(one.blocked)))
            case "connections":
                connections = _sample(self._table.connections, count)
                owners = [found for one in connections if (found := sessions.get(one.session_id))]
                if 2 * len(owners) >= len(connections):
                    client = _top_client(owners)
                else:
                    client = _commonest(one.identity or one.origin for one in connections)
        return _Names(client, prefix)


def top_prefix(names: Iterable[str]) -> str:
    """Return the longest prefix that covers nearly as many names as the commonest prefix does.

    Returns an empty string if no prefix is shared by a tenth of the names.
    """
    names = list(names)
    counts = Counter(
        name[: end.end()]
        for name in names
        for end in islice(_PREFIX_END.finditer(name), _DEPTH_MAX)
    )
    most = max(counts.values(), default=0)
    if most < max(2, len(names) / 10):
        return ""
    common = [prefix for prefix, count in counts.items() if count >= 0.9 * most]
    return max(common, key=lambda prefix: (len(prefix), prefix))


def _top_client(sessions: list[Session]) -> str:
    """Name the program that has half of the sessions, or else the top identity or address."""
    names = [label_in(one.client_name) if one.is_lease else one.client_name for one in sessions]
    name = _commonest(names)
    if name and 2 * names.count(name) >= len(sessions):
        return name
    return _commonest(
        one.identity if one.identity.startswith(CLIENT) else one.origin or one.client_name
        for one in sessions
    )


def _sample(items: Iterable[T], count: int) -> list[T]:
    return list(islice(items, 0, None, count // SAMPLE_SIZE + 1))


def _commonest(names: Iterable[str]) -> str:
    counts = Counter(names)
    return max(counts, key=counts.__getitem__, default="")
