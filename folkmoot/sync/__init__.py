"""The blocking API, with the same names, result types and errors as `folkmoot`.

    with folkmoot.sync.open() as cluster:
        with cluster.lock("nightly").hold(timeout=5) as held: ...

Each class wraps its async counterpart. All clusters share one background event loop (`thread.py`).
Do not edit `generated.py`: it is generated from the async API.

May import `api` and the layers below it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING

from folkmoot.api import opening as _opening
from folkmoot.core.config import ClientConfig
from folkmoot.core.diagnostics.usage_hints import explained
from folkmoot.core.state.machine import Machine
from folkmoot.core.types import SessionLifetime
from folkmoot.sync import generated
from folkmoot.sync.callbacks import Callback
from folkmoot.sync.campaign import Campaign
from folkmoot.sync.generated import *  # noqa: F403 - all that stand for asynchronous ones
from folkmoot.sync.generated import Cluster
from folkmoot.sync.grant import Firing, Grant, Guarded, Locks, Task, Term
from folkmoot.sync.hand_over import HandOver
from folkmoot.sync.kept import Membership, Registration
from folkmoot.sync.lease import Lease
from folkmoot.sync.map_dict import MapDict
from folkmoot.sync.mutex import Mutex
from folkmoot.sync.reader import Consumer, Delivery, Messages, StateChanges, Watch
from folkmoot.sync.resource import ResourceHandle
from folkmoot.sync.transaction import Transaction
from folkmoot.sync.views import MapView, SetView, ValueView

__all__ = [
    "Callback",
    "Campaign",
    "Consumer",
    "Delivery",
    "Firing",
    "Grant",
    "Guarded",
    "HandOver",
    "Lease",
    "Locks",
    "MapDict",
    "MapView",
    "Membership",
    "Messages",
    "Mutex",
    "Registration",
    "ResourceHandle",
    "SetView",
    "StateChanges",
    "Task",
    "Term",
    "Transaction",
    "ValueView",
    "Watch",
    "open",
]
__all__ += generated.__all__


def open(
    url: str | os.PathLike[str] | None = None,
    *,
    machines: Iterable[type[Machine]] = (),
    config: ClientConfig | None = None,
    name: str = "",
    tls: str | os.PathLike[str] | None = "",
    token: str = "",
    require_url: bool = False,
    session_lifetime: SessionLifetime | None = None,
    count_downtime: bool | None = None,
) -> Cluster:
    """Create a blocking cluster client that all threads can share.

    It starts on first use, and is closed by `with`, by `close()` or at exit. It is safe to create
    at import time: each forked worker opens its own session. See `folkmoot.open()` for the
    defaults.

    Args:
        url: A cluster URL, `shared://PATH`, `memory://` or a data directory.
        machines: Custom state machines for an embedded or `shared://` server.
        config: Client settings, usually from `ClientConfig.from_environment()`.
        name: The client name that others see in holder and waiter lists.
        tls: The directory with the client's certificates.
        token: A `CLUSTER:SECRET` token to use instead of a client certificate.
        require_url: Raise `UsageError` if neither `url` nor `FOLKMOOT_URL` is set.
        session_lifetime: With `"process"`, a session on `shared://` keeps its grants through any
            stall, and loses them as soon as the process exits.
        count_downtime: Let TTLs, delays and rate limits age while a `shared://` or embedded
            directory is closed. The directory remembers `True`, and `False` does not undo it.

    Returns:
        The cluster, not yet started.

    Raises:
        UsageError: An argument is invalid.
        ConfigError: An environment variable, `session_lifetime` or the token is invalid.
    """
    return Cluster(
        _opening.open(
            url,
            machines=machines,
            config=config,
            name=name,
            tls=tls,
            token=token,
            require_url=require_url,
            session_lifetime=session_lifetime,
            count_downtime=count_downtime,
        )
    )


if not TYPE_CHECKING:  # for them it takes what is written above
    open = explained(
        open, {**_opening.SETTING_HINTS, "open(timeout=)": "cluster.wait_ready(timeout=5)"}
    )

    def __getattr__(name: str) -> object:
        hint = ": write `folkmoot.sync.open(url)`" if name == "connect" else ""
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}{hint}")
