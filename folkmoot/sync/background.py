"""What the background threads of campaigns, callbacks and schedulers have in common."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Protocol

from folkmoot.core.client.background import BackgroundRetry, report_end
from folkmoot.core.errors import FolkmootError
from folkmoot.core.types import ConnectionState
from folkmoot.sync import thread
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.host_detection import detect_host
from folkmoot.sync.lost import Lost

_POLL_S = 0.25


class Restartable(Protocol):
    """Background work that the pytest plugin can move to a test's cluster."""

    @property
    def _cluster(self) -> ClusterBase: ...

    def _suspend(self) -> tuple[Lost | None, Callable[[], None]]:
        """Stop without waiting.

        Returns an event that is set when its thread has finished, if it has one, and a function
        that restores it as it was, in the session that its cluster has by then.
        """


ON_CREATE: list[Callable[[Restartable], None]] = []


def announce(work: Restartable) -> None:
    """Pass new background work to the functions in `ON_CREATE`."""
    for hook in ON_CREATE:
        hook(work)


def start_thread(function: Callable[[], object], name: str) -> None:
    """Run a function in a daemon thread, or in a greenlet under gevent."""
    process = thread.this_process()
    # After a fork, the first call has yet to find out whether this process uses greenlets.
    host = process.host if process.thread else detect_host()
    host.starter(function, name)()


def has_ended(cluster: ClusterBase) -> bool:
    """Return whether a cluster will never accept an operation again."""
    session = cluster._session  # noqa: SLF001 - `session()` raises in a fork of an embedded cluster
    return session.state is ConnectionState.CLOSED or session.cluster.client.has_ended


def report_thread_end(
    cluster: ClusterBase, title: object, error: BaseException
) -> Exception | None:
    """Log and return why a background thread has ended. See `report_end`."""
    session = cluster._session  # noqa: SLF001 - `session()` raises in a fork of an embedded cluster
    return report_end(session.cluster.client, title, error)


def start_cluster(cluster: ClusterBase, title: object, is_stopped: Callable[[], bool]) -> bool:
    """Start a cluster, retrying temporary errors. Returns False if the work was stopped first."""
    retry = BackgroundRetry(cluster.session().cluster.client, f"{title} cannot start")
    while not is_stopped():
        try:
            cluster.start()
        except FolkmootError as error:
            delay_s = retry.delay_after(error)
        else:
            return True
        for _ in range(max(1, math.ceil(delay_s / _POLL_S))):
            Lost().wait(_POLL_S)  # a sleep that also suits greenlets
            session = cluster.session()  # a request may have started it meanwhile
            if is_stopped() or session.is_started or session.is_closed:
                break
    return False
