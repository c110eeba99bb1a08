"""Wait for servers to report that their cluster is healthy."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

import anyio

from folkmoot.cli.common.members import look
from folkmoot.cli.local.processes import LocalCluster


def is_whole(cluster: LocalCluster) -> bool:
    view = anyio.run(lambda: look(cluster.addresses, timeout_s=2))
    return all(one.role in ("leader", "follower") and one.lag == 0 for one in view.members)


def until(find: Callable[[], object], wanted: object = True) -> None:
    found, ends_at = None, time.monotonic() + 40
    while found != wanted:
        assert time.monotonic() < ends_at, found
        time.sleep(0.1)
        with suppress(OSError):  # the server is not listening yet
            found = find()
