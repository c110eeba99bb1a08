"""A membership or registration that a lease owns.

The entry depends on no client state. Its name is explicit or derived from the lease, so any process
that has the lease can update or remove it. Sessions only carry its commands, and a new session
neither recreates nor removes the entry.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Generic, TypeVar

from folkmoot.client.deadline import Deadline, Retry
from folkmoot.client.resource import ResourceHandle
from folkmoot.client.session import outcomes
from folkmoot.client.session.outcomes import OutcomeTracker
from folkmoot.client.session.requests import Ending
from folkmoot.core.errors import (
    ConditionFailed,
    FolkmootError,
    NotHeld,
)
from folkmoot.primitives.coordination.group_machine import GroupMachine
from folkmoot.primitives.grants.lease_state import LeaseState
from folkmoot.primitives.grants.lease_undo import LeaseUndo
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
        self._version = 0
        """The entry's version after this object's last write, or 0 if it has none or has left."""

    @property
    def is_written(self) -> bool:
        """Whether this object has written the entry, and has not removed it."""
        return self._version > 0

    @property
    def is_listed(self) -> bool:
        """Whether this object has written the entry, and the lease cannot have expired."""
        return self.is_written and self.lease.remaining() > 0

    async def join(self, data: Encoded, left: Deadline, sent: OutcomeTracker) -> None:
        """Create the entry, or replace its value if the lease already owns it."""
        resource, scope = self._resource, self.lease.scope()
        resource.client.check_alone(f"joining {resource.type_name} {resource.name!r}")

        async def attempt() -> None:
            await self.lease.ensure_live(left)
            call = resource.send(GroupMachine.join, self._name, data.to_send(), fence=scope)
            sent.add(call)
            _, self._version = await call.wait(left.seconds())

        try:
            await Retry(resource.client, left, is_established=False).run(attempt)
        except FolkmootError as error:
            # If the name has another owner, or the lease has ended, no attempt has left an entry.
            if isinstance(error, ConditionFailed) or self.lease.ending is not None:
                sent.clear()
            sent.report(error)
            raise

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
                self._version = await resource.command(
                    GroupMachine.set, *args, fence=self.lease.scope(), timeout=left.seconds()
                )
            except ConditionFailed:  # the entry has changed, or has another owner
                refused_version = found[1]
            else:
                return
        self._version = 0
        # If the lease has ended, this raises LeaseLost, which is more informative than NotHeld.
        await self.lease.ask("inspect_lease", left=left)
        raise NotHeld(
            f"lease {self.lease.number} has no entry {name!r} in {resource.type_name} "
            f"{resource.name!r}: call obtain() to add it"
        )

    def start_leaving(self) -> LeaseUndo:
        """Remove the entry if the lease owns it. Await the call, or call its `caller_returned`.

        After that, a resent command removes only the version that this object wrote, if any.
        """
        resource, name, scope = self._resource, self._name, self.lease.scope()
        version, self._version = self._version, 0
        self.follower.stop()
        leave = GroupMachine.leave.__name__, (name,), scope
        late = (GroupMachine.delete.__name__, (name, version), scope) if version else None
        subject = (
            f"the removal of {name!r} from {resource.type_name} {resource.name!r} "
            f"for lease {self.lease.number}"
        )
        return LeaseUndo(resource, leave, late, outcomes.LEASE_LEAVE, subject).issue()
