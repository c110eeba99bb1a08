"""The base of blocking memberships and service registrations, each owned by a session or lease."""

# ruff: noqa: SLF001 - this module stands for the asynchronous classes, and has bodies of methods

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from types import TracebackType
from typing import Any, Generic, Self, TypeVar, Unpack

from folkmoot.core.diagnostics.usage_hints import NeedsEntering
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import ReadOptions
from folkmoot.primitives.coordination import group
from folkmoot.primitives.coordination._assignment import Assignment
from folkmoot.primitives.coordination._ephemeral_entry import EphemeralEntry
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.proxy import Proxy, enter
from folkmoot.sync.runtime.statement import watched
from folkmoot.sync.runtime.thread import this_process

K = TypeVar("K", bound=EphemeralEntry[Any], covariant=True)
V = TypeVar("V")


class Kept(NeedsEntering, Generic[K]):
    """A named entry in a group or registry. `with` adds the entry, and removes it on exit."""

    def __init__(self, cluster: ClusterBase, make: Callable[[], K]) -> None:
        self._cluster = cluster
        self._run = cluster.run
        self._entry = cluster.make(make)
        self._entry._mark_used()  # this object warns in its place
        self._process = this_process()
        self._warn_if_unused(repr(self), "nothing was added: write `with`, or call obtain()")

    @property
    def _async(self) -> K:
        """The async entry. Reading this counts as a use."""
        self._mark_used()
        return self._entry

    @property
    def name(self) -> str:
        """The name under which the entry is listed. A generated name is available after
        entering.
        """
        return self._async.name

    @property
    def is_listed(self) -> bool:
        """Whether other clients can see the entry, as far as this client knows.

        After session expiry it is false until the client has rejoined, which requires the name to
        be free. With a lease, it is false once the lease may have expired.
        """
        return self._process is this_process() and self._entry.is_listed

    def obtain(self) -> Self:
        """Add the entry without a `with` block. It stays until `leave()`, or until the client or
        lease that owns it ends.

        With a lease, any process can repeat this, which replaces the value. An interrupted call
        may have added the entry: repeat it, or call `leave()`.

        Returns:
            This object.
        """
        self._run(self._async.obtain)
        return self

    def update(self: Kept[EphemeralEntry[V]], value: V, *, timeout: Duration | None = None) -> None:
        """Change the published value. Watchers receive `Changed`.

        Args:
            value: The new value.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._run(partial(self._async.update, value, timeout=timeout))

    def leave(self, *, timeout: Duration | None = None) -> None:
        """Remove the entry. Idempotent.

        With a lease, this also removes an entry that another object or process added under that
        lease and name.

        Args:
            timeout: Seconds to wait for the response. The removal continues after a timeout.
        """
        self._cluster.clean_up(partial(self._async.leave, timeout=timeout))

    def __enter__(self) -> Self:
        enter(self._cluster, self, self._async)
        return self

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._process is this_process():  # a forked child must not remove its parent's entry
            self._cluster.clean_up(lambda: self._entry.__aexit__(None, None, None))

    def __repr__(self) -> str:
        return repr(self._entry)


def assign_keys(
    proxy: Proxy[group.Group[V]], keys: Iterable[str], **options: Unpack[ReadOptions]
) -> dict[str, list[str]]:
    """Implement `Group.assign()`. Computing in the calling thread keeps the event loop free."""
    names = proxy._run(lambda: proxy._async._names(**options))
    return Assignment(names, keys).finish()


def share_keys(
    kept: Kept[group.Membership[V]], keys: Iterable[str], **options: Unpack[ReadOptions]
) -> list[str]:
    """Implement `Membership.share()`, computing in the calling thread like `assign_keys`."""
    member = kept._async
    shares = Assignment(kept._run(lambda: member._peers(**options)), keys).finish()
    return shares.get(member.name, []) if member.is_listed else []
