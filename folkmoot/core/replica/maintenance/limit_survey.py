"""Measures each row of `core/diagnostics/limits.py`, and logs a warning for those that are near.

Pure: no I/O, no clock, no randomness.

Nothing here is replicated, or runs on the path of a write. A survey is taken for each status
request, and every LOG_INTERVAL_S for the log. Any client may request the status, so the result of
an expensive survey is reused for a short time.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterator

from folkmoot.core.diagnostics.limits import (
    DAY_S,
    LIMITS,
    LimitWarning,
    Scope,
    expiry_reading,
    usage_reading,
)
from folkmoot.core.diagnostics.status import LimitReading, LimitSection
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance.largest_users import LargestUsers
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.space_monitor import SpaceMonitor
from folkmoot.core.state.access import policy_commands
from folkmoot.core.state.access.policy import CLIENT
from folkmoot.core.state.leases import table as lease_table
from folkmoot.core.state.sessions import deadlock

LOG_INTERVAL_S = 10.0
LISTED_MAX = 20
"""The most clients that are reported for one kind of quota or credential, worst first."""
CHEAP_ITEMS, REUSE_S = 200, 1.0
"""A survey that examines more than CHEAP_ITEMS items is reused for REUSE_S seconds."""
IDENTITIES_PER_SURVEY = 500
"""How many identities one survey checks against their quotas. The next continues with the rest."""
_RESOURCES_PER_IDENTITY = 50
"""This many resources count as one more identity, since their sizes may have to be added up."""
_UNLIMITED_BYTES = 1 << 60
"""An in-memory disk reports a capacity above this."""


class LimitSurvey:
    """One server's readings of everything that fills up or expires."""

    def __init__(self, local: LocalMember, table: ConnectionTable, space: SpaceMonitor) -> None:
        self._member = local
        self._table = table
        self._space = space
        self._largest_users = LargestUsers(local, table)
        self.certificate_expiry: Callable[[], float | None] = lambda: None
        """Returns when this server's certificate or a CA expires, or None without TLS."""
        self.memory: Callable[[], tuple[int, int] | None] = lambda: None
        """Returns the bytes that the process uses and the bytes that are free, if known."""
        self._memory: tuple[int, int] | None = None
        self._readings: list[LimitReading] = []
        self._survey_at = self._measure_memory_at = -math.inf
        self._examined = 0
        """The number of items that the latest survey examined."""
        self._unchecked: list[str] = []
        """The identities whose quotas have not been checked in the current pass."""
        self._used_tokens: set[bytes] = set()
        """The token hashes of closed connections, such as those of a nightly script."""
        self._log_at = local.started_at + LOG_INTERVAL_S
        self._logged_at: dict[tuple[str, str, str], float] = {}
        """When each warning of the last day was logged, by limit, state and affected client."""
        table.on_closed.append(self._remember_token)

    def status(self) -> LimitSection:
        """Return this part of the server's status."""
        readings = self._survey(self._member.clock())
        reached = [one["limit"] for one in readings if one["state"] == "reached"]
        return {
            "limits": [one.copy() for one in readings],
            "limits_refusing": [name for name in reached if LIMITS[name].refused],
        }

    def turn(self, now: float) -> None:
        """Log the limits that are near or reached. Each warning is repeated once a day."""
        if now < self._log_at:
            return
        self._log_at = now + LOG_INTERVAL_S
        self._logged_at = {key: at for key, at in self._logged_at.items() if now < at + DAY_S}
        for reading in self._survey(now):
            is_per_client = LIMITS[reading["limit"]].scope in (Scope.QUOTA, Scope.CREDENTIAL)
            key = reading["limit"], reading["state"], reading["client"] if is_per_client else ""
            if reading["state"] != "ok" and key not in self._logged_at:
                self._logged_at[key] = now
                self._member.trace(LimitWarning(reading, self._unix_s()))

    def _survey(self, now: float) -> list[LimitReading]:
        """Return the worst reading of each limit, each followed by its other warnings."""
        if now < self._survey_at:
            return self._readings
        sessions = self._member.multiplexer.sessions
        self._examined = len(sessions) + len(sessions.policy.tokens) + len(self._table.connections)
        by_limit: dict[str, list[LimitReading]] = {name: [] for name in LIMITS}
        for one in *self._cluster(), *self._quotas(), *self._server(now), *self._credentials():
            by_limit[one["limit"]].append(one)
        self._readings = [
            one
            for readings in by_limit.values()
            for rank, one in enumerate(heapq.nlargest(LISTED_MAX, readings, key=_urgency))
            if rank == 0 or one["state"] != "ok"
        ]
        warnings = [one for one in self._readings if one["state"] != "ok"]
        self._largest_users.add_names(warnings, now)
        self._survey_at = now + REUSE_S if self._examined > CHEAP_ITEMS else -math.inf
        return self._readings

    def _cluster(self) -> Iterator[LimitReading]:
        state, unix_s = self._member.multiplexer, self._unix_s()
        sessions, policy, limits = state.sessions, state.sessions.policy, state.limits
        # Expired tokens do not count, because `folkmoot token issue` revokes them to make room.
        tokens = sum(one.ends_at > unix_s for one in policy.tokens.values())
        yield usage_reading("resources", len(state.directory.resources), limits.resources_max)
        yield usage_reading("sessions", len(sessions), sessions.places.lowest_limit())
        yield usage_reading("leases", len(sessions.leases), lease_table.LEASES_MAX)
        yield usage_reading("tokens", tokens, policy_commands.ENTRIES_MAX)
        yield usage_reading("rules", len(policy.rules), policy_commands.ENTRIES_MAX)
        yield usage_reading("quotas", len(policy.quotas), policy_commands.ENTRIES_MAX)
        yield usage_reading("unacknowledged", sessions.kept.size_bytes, limits.kept_bytes_max)
        yield usage_reading("deadlock_claims", sessions.blocked.size, deadlock.ALL_MAX)

    def _quotas(self) -> Iterator[LimitReading]:
        state = self._member.multiplexer
        policy, quotas = state.sessions.policy, state.directory.quotas
        if not policy.quotas:
            return
        identities = {
            one["client"] for one in self._readings if LIMITS[one["limit"]].scope is Scope.QUOTA
        }
        self._unchecked = self._unchecked or sorted(quotas.identities())
        cost = 0
        while self._unchecked and cost < IDENTITIES_PER_SURVEY:
            identities.add(identity := self._unchecked.pop())
            cost += 1 + len(quotas.resources_of(identity)) // _RESOURCES_PER_IDENTITY
        self._examined += cost
        for identity in sorted(identities):
            for name, maximum in policy.quota_of(identity).items():
                # A quota of 0 forbids something on purpose, and a rate does not fill up.
                if maximum and name != "rate":
                    used = quotas.used(identity, name)
                    yield usage_reading(f"quota_{name}", used, maximum, identity)

    def _server(self, now: float) -> Iterator[LimitReading]:
        table, disk = self._table, self._space.disk
        yield usage_reading("connections", table.used, max(table.limit, 1))
        if now >= self._measure_memory_at:
            self._memory, self._measure_memory_at = self.memory(), now + LOG_INTERVAL_S
        if self._memory is not None:
            used, free = self._memory
            yield usage_reading("memory", used, self._space.memory.capacity(used, free))
        if 0 < disk.data_capacity_bytes < _UNLIMITED_BYTES:
            yield usage_reading("disk", disk.data_bytes, disk.data_capacity_bytes)
        if (expires_at := self.certificate_expiry()) is not None:
            yield expiry_reading("server_certificate", expires_at, self._unix_s())

    def _credentials(self) -> Iterator[LimitReading]:
        """Yield the earliest expiry of each client's certificates and tokens that are in use.

        A token without a connection counts as in use if a client has presented it to this server,
        it is still valid, and no token with a later expiry has been issued for that client.
        """
        tokens, unix_s = self._member.multiplexer.sessions.policy.tokens, self._unix_s()
        self._used_tokens &= tokens.keys()
        latest = dict(sorted(tokens.values()))
        in_use = {
            (float(token.ends_at), "client_token", token.identity)
            for token in (tokens[digest] for digest in self._used_tokens)
            if unix_s < token.ends_at == latest[token.identity]
        }
        for one in self._table.connections:
            ends_at = getattr(one.link, "certificate_ends_at", math.inf)  # simulated links lack it
            if one.token_hash in tokens:
                in_use.add((tokens[one.token_hash].ends_at, "client_token", one.identity))
            elif one.identity.startswith(CLIENT) and ends_at < math.inf:
                in_use.add((ends_at, "client_certificate", one.identity))
        earliest = {(limit, client): at for at, limit, client in sorted(in_use, reverse=True)}
        for (limit, client), expires_at in earliest.items():
            yield expiry_reading(limit, expires_at, unix_s, client)

    def _remember_token(self, connection: ClientConnection) -> None:
        if connection.token_hash:
            self._used_tokens.add(connection.token_hash)

    def _unix_s(self) -> float:
        return self._member.raft.state.unix_ms() / 1000


def _urgency(reading: LimitReading) -> float:
    """Rank the readings of one limit. The fullest, or the first to expire, ranks highest."""
    expires_at = reading["expires_at"]
    return reading["used"] / reading["max"] if expires_at is None else -expires_at
