"""What a process keeps on the servers while a body runs, as threads use it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any, Generic, Self, TypeVar, Unpack

from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import instead
from folkmoot.primitives import _kept, group, registry
from folkmoot.primitives._options import ReadOptions, WriteOptions
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync
from folkmoot.sync.proxy import ClusterBase, enter
from folkmoot.sync.reader import Watch
from folkmoot.sync.statement import watched
from folkmoot.sync.thread import this_process

K = TypeVar("K", bound=_kept.Kept[Any])
V = TypeVar("V")


@instead({"async with": "with ... as me:", "await": "with ... as me:"})
class Kept(Generic[K]):
    """A value under a name of its own, while its body runs: to be entered with `with`."""

    def __init__(self, cluster: ClusterBase, make: Callable[[], K]) -> None:
        self._cluster = cluster
        self._async = cluster.make(make)
        self._process = this_process()

    @property
    def name(self) -> str:
        """Under which it is known; if it is given by the cluster, once it is entered."""
        return self._async.name

    @property
    def is_listed(self) -> bool:
        """Whether others see it under its name, as far as this client knows."""
        return self._process is this_process() and self._async.is_listed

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
        if self._process is this_process():  # a fork holds nothing of its parent's
            self._cluster.clean_up(lambda: self._async.__aexit__(None, None, None))

    def __repr__(self) -> str:
        return repr(self._async)


class Membership(Kept[group.Membership[V]], Generic[V]):
    """A member of a group, while its body runs: `name`, `share(keys)`, `update`, `send`."""

    def share(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> list[str]:
        """Return the keys that `assign` gives to this member; none while it is not listed."""
        wanted = list(keys)
        return self._cluster.run(lambda: self._async.share(wanted, **options))

    def update(self, value: V, *, timeout: Duration | None = None) -> None:
        """Change the value, which others see. Watches hear Changed."""
        self._cluster.run(lambda: self._async.update(value, timeout=timeout))

    def send(self, value: Any, to: str = "", **options: Unpack[WriteOptions]) -> int:
        """Send a message as this member, to another one or to all; return how many got it."""
        return self._cluster.run(lambda: self._async.send(value, to, **options))

    def messages(self, *, buffer: int = BUFFER_EVENTS) -> Watch[group.GroupMessage | Resync[None]]:
        """Return the messages to this member, from entering on: for `with`.

        Where some were missed, it yields Resync: this client did not read, or lost its session.
        """
        return Watch(self._cluster, lambda: self._async.messages(buffer=buffer))


class Registration(Kept[registry.Registration]):
    """An instance that is listed while its body runs: `name`, `set_healthy(False)`."""

    def update(self, value: registry.Instance, *, timeout: Duration | None = None) -> None:
        """Change what others read of it. Watches hear Changed."""
        self._cluster.run(lambda: self._async.update(value, timeout=timeout))

    def set_metadata(self, metadata: dict[str, Any], *, timeout: Duration | None = None) -> None:
        """Say something else of it: its load, say. Watches hear Changed."""
        self._cluster.run(lambda: self._async.set_metadata(metadata, timeout=timeout))

    def set_healthy(self, is_healthy: bool, *, timeout: Duration | None = None) -> None:
        """Say whether it can be used. Watches hear Changed."""
        self._cluster.run(lambda: self._async.set_healthy(is_healthy, timeout=timeout))
