"""The holders and waiters of locks, semaphores, elections, schedules and computations."""

from __future__ import annotations

from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.lease_names import names_lease

KINDS = frozenset({"lock", "read_write_lock", "semaphore", "election", "schedule"})


@lazy_attrs.frozen
class Party:
    """A session or lease that holds a resource or waits for it."""

    client: str
    session: int
    seconds: float | None
    """How long the party has held the resource, or waited for it, if that is known."""
    token: int = 0
    candidate: int = 0
    """The party's candidate number in an election, else 0."""
    label: str = ""

    def __str__(self) -> str:
        """Name the client or lease."""
        if names_lease(self.client, self.session):
            return self.client
        return f"{self.client or 'a client'} (session {self.session})"


@lazy_attrs.frozen
class Lock:
    """The holders and waiters of a resource whose type is in `KINDS`."""

    name: str
    type: str
    holders: list[Party]
    waiting: int
    waiters: list[Party]
    """The first waiters in the queue. `waiting` is the total number."""


@lazy_attrs.frozen
class Computation(Lock):
    """A running `get_or_compute()`. Its waiters are counted, but not listed."""

    map: str
    key: str


def computation_of(map_name: str, state: dict[str, Any]) -> Computation:
    """Build a `Computation` from one item of a map's `folkmoot_computations` result."""
    key, running_ms = state["key"], state["running_ms"]
    seconds = None if running_ms is None else running_ms / 1000
    holders = [Party(state["client"], state["session"], seconds)]
    name = f"{map_name}[{key!r}]"
    return Computation(name, "computation", holders, state["waiting"], [], map_name, key)


def lock_of(name: str, type_name: str, answer: dict[str, Any]) -> Lock:
    """Build a `Lock` from a resource's `describe` result, whose times are log time in ms."""
    now = answer["time"]

    def party(
        client: str, session: int, since: int, token: int, candidate: int = 0, label: str = ""
    ) -> Party:
        return Party(client, session, max(0, now - since) / 1000, token, candidate, label)

    if type_name == "election":
        leader = answer["leader"]
        leaders = [] if leader is None else [leader]
        holders = [
            party(client, session, since, token, number)
            for token, _, since, session, client, number in leaders
        ]
        waiters = [
            party(client, session, since, 0, number)
            for number, _, _, since, session, client in answer["candidates"]
        ]
    else:
        holders, waiters = [
            [
                party(client, session, since, token, label=label)
                for token, session, client, since, _, label in some
            ]
            for some in (answer["holders"], answer["waiters"])
        ]
    return Lock(name, type_name, holders, answer["waiting"], waiters)
