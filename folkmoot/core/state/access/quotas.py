"""Quotas: what each identity uses of the replicated state, and what it is refused for that.

Pure: no I/O, no clock, no randomness. Asked while entries are applied, so all servers refuse the
same. The rate of operations is each server's own matter (core/replica/serving/access_control.py).

    sessions     those that it has open, and those that have ended and still hold something
    leases       those that it has created, until they end
    resources    those that it has created, while they exist
    watches      filters of all those sessions, and their waits for a counter's value
    bytes        what is stored in the resources that it has written to under a quota, and in
                 those that it has created and may write to

Nothing is counted along but which resources are whose. Bytes and watches are added up when they
are needed, for identities with such a quota only, and that counts as work of the batch.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from folkmoot.core.errors import LimitExceeded

if TYPE_CHECKING:
    from folkmoot.core.state.access.resource_lookup import ResourceLookup
    from folkmoot.core.state.context import EntryContext
    from folkmoot.core.state.resource import Resource
    from folkmoot.core.state.sessions import SessionTable
    from folkmoot.core.state.snapshot_freeze import Changes

_PER_WORK = 2
"""So many resources are added up in the time of one event."""
_WAIT = "wait_for"
"""A counter's. It counts as a watch, as it takes room and needs no more than the right to read."""
_STORING = frozenset({"write", "publish", "lock"})
"""Without one of these, who happened to use a resource first does not pay for what is in it."""


class _Sum(NamedTuple):
    """An identity's bytes, kept from one command of a frame to the next."""

    resource: Resource
    """The only one that may have changed since."""
    others_bytes: int


class Quotas:
    """Which resources count for whom.

    - `created` and `_charged` follow from `Resource.creator` and `Resource.writers`.
    """

    def __init__(self, directory: ResourceLookup, sessions: SessionTable, changes: Changes) -> None:
        self.created: Counter[str] = Counter()
        self._charged: dict[str, set[Resource]] = {}
        self._directory = directory
        self._sessions = sessions
        self._changes = changes
        self._sum: _Sum | None = None

    def add(self, resource: Resource) -> None:
        """Count a resource that is new, or restored."""
        if isinstance(resource.creator, str):
            self.created[resource.creator] += 1
        for identity in resource.charged_to:
            self._charged.setdefault(identity, set()).add(resource)

    def remove(self, resource: Resource) -> None:
        """Count a resource no more."""
        self._sum = None
        if isinstance(resource.creator, str):
            self.created[resource.creator] -= 1
        for identity in dict.fromkeys(resource.charged_to):  # the creator may be a writer, too
            self._charged[identity].remove(resource)
            if not self._charged[identity]:
                del self._charged[identity], self.created[identity]

    def usage_of(self, identity: str) -> dict[str, int]:
        """Return what an identity uses now."""
        return {
            "sessions": self._sessions.count_charged_to(identity),
            "resources": self.created[identity],
            "bytes": sum(map(stored_bytes, self._counted(identity))),
            "watches": sum(self._watches(identity)),
            "leases": len(self._sessions.leases.by_identity.get(identity, ())),
        }

    def check(self, identity: str, what: str, used: int) -> None:
        """Raise LimitExceeded where an identity that uses so much may not have more."""
        most = self._sessions.policy.quota_of(identity).get(what)
        if most is not None and used >= most:
            raise LimitExceeded(
                f"{identity} has reached its quota of {most} {what}: give some up, or have an "
                f"administrator raise it by `folkmoot access quota {identity} --{what} N`"
            )

    def begin_frame(self) -> None:
        """Forget what was added up: others have had their turn since."""
        self._sum = None

    def check_command(self, context: EntryContext, operation: list[Any], beside: int) -> None:
        """Raise LimitExceeded for a command that takes more of what is used up. `beside`: so many
        commands before it in its transaction are not done yet.
        """
        identity, directory = context.identity, self._directory
        quota = self._sessions.policy.quota_of(identity)
        reference, name, args = operation[:3]
        if name in ("subscribe", _WAIT) and "watches" in quota:
            counts = self._watches(identity)
            context.count_work(len(counts) // _PER_WORK)
            self.check(identity, "watches", sum(counts) + beside)
        if "bytes" not in quota:
            return
        is_named = type(reference) is list
        resource = directory.named(reference[0]) if is_named else directory.resources.get(reference)
        types = directory.types
        if resource is None:
            stores = is_named and types.may_store(reference[1], name, args)
        else:
            stores = resource.fault is None and types.may_store(resource.type_name, name, args)
        if stores:
            self._check_bytes(context, resource)
        elif self._sum is not None and resource is not None and self._counts(identity, resource):
            used = self._sum.others_bytes + stored_bytes(self._sum.resource)
            self._sum = _Sum(resource, used - stored_bytes(resource))  # it may give some back

    def predict(self, identity: str, resource: Resource, name: str, args: list[Any]) -> None:
        """Raise LimitExceeded if a command needs a quota that is used up. Changes nothing."""
        usage = self.usage_of(identity)
        if name in ("subscribe", _WAIT):
            self.check(identity, "watches", usage["watches"])
        if self._directory.types.may_store(resource.type_name, name, args):
            added = 0 if self._counts(identity, resource) else stored_bytes(resource)
            self.check(identity, "bytes", usage["bytes"] + added)

    def _check_bytes(self, context: EntryContext, resource: Resource | None) -> None:
        """Refuse a write, or let its resource count for the writer; None: it will be new."""
        identity = context.identity
        if self._sum is None:
            context.count_work(len(self._charged.get(identity, ())) // _PER_WORK)
            used = sum(map(stored_bytes, self._counted(identity)))
        else:
            used = self._sum.others_bytes + stored_bytes(self._sum.resource)
        self._sum = None
        if resource is None or self._counts(identity, resource):
            self.check(identity, "bytes", used)
        else:
            used += stored_bytes(resource)
            self.check(identity, "bytes", used)
            self._changes.touch_record(resource)
            resource.writers += (identity,)
            self._charged.setdefault(identity, set()).add(resource)
        if resource is not None:
            self._sum = _Sum(resource, used - stored_bytes(resource))

    def _counted(self, identity: str) -> list[Resource]:
        return [one for one in self._charged.get(identity, ()) if self._counts(identity, one)]

    def _counts(self, identity: str, resource: Resource) -> bool:
        """Whether the bytes of a resource count for an identity."""
        if resource.creator != identity:
            return resource in self._charged.get(identity, ())
        rights = self._sessions.policy.rights_of(identity).on(resource.name)
        return not _STORING.isdisjoint(rights) or identity in resource.writers

    def _watches(self, identity: str) -> list[int]:
        """Return how many there are in each resource that a session of the identity has open."""
        counts = []
        for session in self._sessions.charged_to(identity):
            for resource in session.opened.values():
                with suppress(Exception):  # a user's machine must not stop the server here
                    counts.append(_watches_of(resource, session.id))
        return counts


def _watches_of(resource: Resource, session_id: int) -> int:
    machine = resource.hooks
    waits = machine.owned_by(session_id)["waits"] if resource.type_name == "counter" else 0
    return int(machine.watches_of(session_id) + waits)


def stored_bytes(resource: Resource) -> int:
    """Return what a resource's machine says that it stores."""
    try:
        return int(resource.hooks.stored_bytes)
    except Exception:  # noqa: BLE001 - a user's machine must not stop the server here
        return 0
