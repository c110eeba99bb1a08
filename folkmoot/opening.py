"""`folkmoot.open`: it decides which cluster is meant.

Nothing given is one in this process and its memory, a path one durable node, `folkmoot://a,b,c` the
servers there. All give the same `Cluster`.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from functools import cache
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.cluster import Cluster
from folkmoot.core import loggers
from folkmoot.core.config import ClientConfig
from folkmoot.core.errors import UsageError
from folkmoot.core.state.machine import Machine
from folkmoot.core.usage_hints import explained
from folkmoot.url import MEMORY, URL_VARIABLE, check_secure, configured_url, is_ambiguous, place_of

logger = loggers.general


def open(
    url: str | os.PathLike[str] | None = None,
    *,
    machines: Iterable[type[Machine]] = (),
    config: ClientConfig | None = None,
    name: str = "",
    tls: str | os.PathLike[str] = "",
    token: str = "",
) -> Cluster:
    """Describe a cluster; nothing happens before it is entered with `async with`.

    Args:
        url: `folkmoot://host:port,host:port` is a cluster (port 7400 where none is given);
            `memory://` is one node in this process and its memory, as in a test that must not touch
            a real cluster; a Path or other text ("./data") is the directory of one durable node in
            this process. A bare word ("data") logs a warning if it is new. None: what the
            environment's FOLKMOOT_URL says, else one node in memory, and a warning that says so.
        machines: types of your own, which an embedded node shall serve beside the built-in ones.
            The servers of a cluster have their own (`Node(machines=...)`, or the command line's
            `folkmoot server --machine`).
        config: the client's settings. None: what the environment's FOLKMOOT_CLIENT_... say.
        name: shown to others as the holder, waiter or candidate; by default host, program, process.
        tls: the folder with this client's certificate, of `folkmoot certs issue client NAME`; by
            default what the environment's FOLKMOOT_TLS_DIRECTORY says. `folkmoots://` needs one.
        token: CLUSTER:SECRET, presented instead of a certificate; the folder of `tls` then needs
            only ca.crt. By default what the environment's FOLKMOOT_TLS_TOKEN says.

    Raises UsageError for a url that is none of these, ConfigError for a variable of the environment
    that is wrong, and for a token that is malformed or has no `tls`.
    """
    if not isinstance(config, ClientConfig | None):
        raise UsageError(f"config={config!r:.80}: write config=folkmoot.ClientConfig(...)")
    classes: tuple[Any, ...] = (machines,) if isinstance(machines, type) else tuple(machines)
    if not all(isinstance(machine, type) for machine in classes):
        raise UsageError(f"machines={classes}: give their classes, machines=[MyMachine]")
    if url is None:
        url = configured_url(os.environ.get(URL_VARIABLE), URL_VARIABLE)
    if url is None:
        _warn_of_memory()
        url = MEMORY
    if config is None:
        config = _config_of_environment()
    if name:
        config = attrs.evolve(config, name=name)
    if tls:
        config = attrs.evolve(config, tls=attrs.evolve(config.tls, directory=os.fspath(tls)))
    if token:
        config = attrs.evolve(config, tls=attrs.evolve(config.tls, token=token))
    config.tls.check_token()
    check_secure(url, config.tls.directory)
    addresses, directory = place_of(url, f"open({url!r})")
    if is_ambiguous(url):
        logger.warning(
            "open(%r) creates the directory %s for an embedded node. Write './%s' to silence this "
            "warning, or 'folkmoot://%s' to connect to a host of that name.",
            *(url, os.path.abspath(url), url, url),
            extra={"folkmoot_event": "directory"},
        )
    return Cluster(addresses, directory, machines=classes, config=config)


if not TYPE_CHECKING:
    open = explained(open, {"open(timeout=)": "await cluster.wait_ready(timeout=5)"})


def _config_of_environment() -> ClientConfig:
    if not any(one.startswith("FOLKMOOT_") and one != URL_VARIABLE for one in os.environ):
        return ClientConfig()
    from folkmoot.config_sources import client_from_environment  # rarely needed, and not small

    return client_from_environment(os.environ)


@cache
def _warn_of_memory() -> None:
    """Say, once per process, that the program was not told where the cluster is."""
    logger.warning(
        "folkmoot.open() was given no cluster, and %s is not set: this one lives in the memory of "
        "this process, and its locks keep no other process out. Set %s (the command line looks at "
        "127.0.0.1:7400 without it), or write open(%r) if that is meant",
        *(URL_VARIABLE, URL_VARIABLE, MEMORY),
        extra={"folkmoot_event": "memory"},
    )
