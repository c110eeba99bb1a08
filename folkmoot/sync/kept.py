"""Blocking group memberships and service registrations, each owned by a session or lease."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from types import TracebackType
from typing import Any, Generic, Self, TypeVar, Unpack

from folkmoot.core.diagnostics.usage_hints import NeedsEntering, answers_guesses, instead
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.coordination import _ephemeral_entry, group, registry
from folkmoot.primitives.watching.watch import Resync
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.proxy import enter
from folkmoot.sync.reader import Watch
from folkmoot.sync.runtime.statement import watched
from folkmoot.sync.runtime.thread import this_process

K = TypeVar("K", bound=_ephemeral_entry.EphemeralEntry[Any])
V = TypeVar("V")


@instead({})
class Kept(NeedsEntering, Generic[K]):
    """A named entry in a group or registry. `with` adds the entry, and removes it on exit."""

    def __init__(self, cluster: ClusterBase, make: Callable[[], K]) -> None:
        self._cluster = cluster
        self._entry = cluster.make(make)
        self._entry._mark_used()  # noqa: SLF001 - this object warns in its place
        self._process = this_process()
        self._warn_if_unused(repr(self), "nothing was added: write `with`, or call obtain()")

    def _use(self) -> K:
        self._mark_used()
        return self._entry

    @property
    def name(self) -> str:
        """The name under which the entry is listed. A generated name is available after
        entering.
        """
        return self._use().name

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
        self._cluster.run(self._use().obtain)
        return self

    def leave(self, *, timeout: Duration | None = None) -> None:
        """Remove the entry. Idempotent.

        With a lease, this also removes an entry that another object or process added under that
        lease and name.

        Args:
            timeout: Seconds to wait for the response. The removal continues after a timeout.
        """
        self._cluster.clean_up(partial(self._use().leave, timeout=timeout))

    def __enter__(self) -> Self:
        enter(self._cluster, self, self._use())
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


@answers_guesses
class Membership(Kept[group.Membership[V]], Generic[V]):
    """A membership of a group, returned by `Group.join()`."""

    def share(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> list[str]:
        """Return the keys that `Group.assign()` gives this member, or none if it is not in the
        group.

        Args:
            keys: The keys to distribute, such as partition or shard names.
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        wanted = list(keys)
        return self._cluster.run(partial(self._use().share, wanted, **options))

    def update(self, value: V, *, timeout: Duration | None = None) -> None:
        """Change the published value. Watchers receive `Changed`.

        Args:
            value: The new value.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._cluster.run(partial(self._use().update, value, timeout=timeout))

    def send(self, value: Any, to: str = "", **options: Unpack[WriteOptions]) -> int:
        """Send a message from this member. See `Group.send()`.

        Args:
            value: The message.
            to: The recipient's name. An empty string sends to all members.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The number of members addressed.
        """
        return self._cluster.run(partial(self._use().send, value, to, **options))

    def messages(self, *, buffer: int | None = None) -> Watch[group.GroupMessage | Resync[None]]:
        """Receive the messages sent to this member from the time the watch is entered.

        Args:
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.

        Returns:
            A context manager and iterator of `GroupMessage` objects. A `Resync` means that messages
            may have been missed, because of a slow reader, session expiry or a very large
            transaction.
        """
        return Watch(self._cluster, partial(self._use().messages, buffer=buffer))


@answers_guesses
class Registration(Kept[registry.Registration]):
    """A registered service instance, returned by `Registry.register()`."""

    def update(self, value: registry.Instance, *, timeout: Duration | None = None) -> None:
        """Change the published value. Watchers receive `Changed`.

        Args:
            value: The new value.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._cluster.run(partial(self._use().update, value, timeout=timeout))

    def set_metadata(self, metadata: dict[str, Any], *, timeout: Duration | None = None) -> None:
        """Replace the instance's metadata. Watchers receive `Changed`.

        Args:
            metadata: The new metadata.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._cluster.run(partial(self._use().set_metadata, metadata, timeout=timeout))

    def set_healthy(self, is_healthy: bool, *, timeout: Duration | None = None) -> None:
        """Set the instance's health. Watchers receive `Changed`.

        Args:
            is_healthy: Whether clients should use this instance.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._cluster.run(partial(self._use().set_healthy, is_healthy, timeout=timeout))
