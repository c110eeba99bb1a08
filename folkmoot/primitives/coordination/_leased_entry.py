"""A membership or registration that a lease owns.

The entry depends on no client state. Its name is explicit or derived from the lease, so any process
that has the lease can update or remove it. Sessions only carry its commands, and a new session
neither recreates nor removes the entry.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from folkmoot.core.client.deadline import Deadline, Retry
from folkmoot.core.client.resource import ResourceHandle, Undo
from folkmoot.core.errors import ConditionFailed, NotHeld, OutcomeUnknown, SessionExpired
from folkmoot.core.session.requests import Ending
from folkmoot.core.state.resources.directory import Directory
from folkmoot.primitives.coordination.group_machine import GroupMachine
from folkmoot.primitives.grants.lease_state import LeaseState
from folkmoot.primitives.maps._map_compaction import FOREVER
from folkmoot.primitives.maps.map_machine import MINE
from folkmoot.primitives.values.encoding import Encoded, Values

V = TypeVar("V")


def generated_name(prefix: str, lease: LeaseState, key: object) -> str:
    """Derive an entry's name from a lease and key, in the same format as for a session's entry."""
    digest = hashlib.sha256(str(key).encode(errors="surrogatepass")).digest()
    return f"{prefix}{lease.number}.{int.from_bytes(digest[:6])}"


class LeaseFollower:
    """Makes this client receive a lease's events and learn of its renewals, without renewing it."""

    renews = False

    def __init__(self, lease: LeaseState) -> None:
        self._lease = lease

    def start(self) -> None:
        """Subscribe to the lease's events, unless the lease has ended.

        Commands are applied in order, so the subscription precedes any command that is issued
        later.
        """
        if self._lease.ending is None:
            self._lease.add(self)
            self._lease.ask_in_background()

    def stop(self) -> None:
        """Stop tracking the lease's events and renewals. Idempotent."""
        self._lease.discard(self)

    def on_missed_deadline(self) -> None:
        """Ignore the lease's local deadline, because another process may have renewed the lease."""

    def on_lease_ended(self, ending: Ending) -> None:
        """Stop tracking the lease, which has ended and has no more events."""
        self.stop()

    def on_revoking(self) -> None:
        """Keep receiving the lease's events until the cluster confirms its revocation."""


class LeasedEntry(Generic[V]):
    """The commands for one entry of a lease."""

    def __init__(
        self, resource: ResourceHandle, values: Values[V], name: str, lease: LeaseState
    ) -> None:
        self.lease = lease
        self.follower = LeaseFollower(lease)
        self._resource, self._values, self._name = resource, values, name
        self._has_joined = False

    @property
    def is_listed(self) -> bool:
        """Whether this object has written the entry, and the lease cannot have expired."""
        return self._has_joined and self.lease.remaining() > 0

    async def join(self, data: Encoded, left: Deadline) -> None:
        """Create the entry, or replace its value if the lease already owns it."""
        resource, scope = self._resource, self.lease.scope()
        resource.client.check_alone(f"joining {resource.type_name} {resource.name!r}")

        async def attempt() -> None:
            await self.lease.ensure_live(left)
            call = resource.send(GroupMachine.join, self._name, data.to_send(), fence=scope)
            await call.wait(left.seconds())

        await Retry(resource.client, left, is_established=False).run(attempt)
        self._has_joined = True

    async def update(self, change: Callable[[V], V], left: Deadline) -> None:
        """Replace the stored value with `change(value)`, and retry if another process writes first.

        Raise NotHeld if the lease has no such entry, or LeaseLost if the lease has ended.
        """
        resource, name = self._resource, self._name
        refused_version = 0
        while True:
            found, _ = await resource.query(GroupMachine.entry, name, timeout=left.seconds())
            if found is None or found[1] == refused_version:
                break
            data = self._values.encode(name, change(self._values.decode(name, found[0])))
            args = name, data, FOREVER, found[1], MINE
            try:
                await resource.command(
                    GroupMachine.set, *args, fence=self.lease.scope(), timeout=left.seconds()
                )
            except ConditionFailed:  # the entry has changed, or has another owner
                refused_version = found[1]
            else:
                self._has_joined = True
                return
        self._has_joined = False
        # If the lease has ended, this raises LeaseLost, which is more informative than NotHeld.
        await self.lease.ask(Directory.inspect_lease, left=left)
        raise NotHeld(
            f"lease {self.lease.number} has no entry {name!r} in {resource.type_name} "
            f"{resource.name!r}: call obtain() to add it"
        )

    def start_leaving(self) -> Undo:
        """Remove the entry if the lease owns it. The call need not be awaited."""
        self._has_joined = False
        self.follower.stop()
        until = self._resource.client.now() + max(self.lease.remaining(), self.lease.ttl_s)
        return _Leave(self._resource, self._name, self.lease, until).issue()


class _Leave(Undo):
    """A `leave` command that is resent if its session is lost, for at least one lease TTL."""

    __slots__ = ("_again", "_until")

    def __init__(
        self, resource: ResourceHandle, name: str, lease: LeaseState, until: float
    ) -> None:
        super().__init__(resource, GroupMachine.leave.__name__, (name,), lease.scope())
        self._again: tuple[Any, ...] = resource, name, lease, until
        self._until = until

    def finished(self) -> None:
        is_interrupted = isinstance(self.error, SessionExpired | OutcomeUnknown)
        if is_interrupted and self.resource.client.now() < self._until:
            again = _Leave(*self._again)
            again.waiter = self.waiter
            again.issue()
        else:
            super().finished()
