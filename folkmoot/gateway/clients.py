"""The gateway's sessions: one per bearer token, or a single one if there is no authentication."""

import asyncio
import os
import re
import socket
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import anyio
import attrs

import folkmoot
from folkmoot import ConnectionState
from folkmoot.client.url import SCHEME, SECURE_SCHEME, with_scheme
from folkmoot.gateway.problems import (
    Problem,
    disconnected,
    draining,
    overloaded,
    unauthorized,
)
from folkmoot.gateway.quota import Quota
from folkmoot.gateway.settings import Settings
from folkmoot.kit import Proxy

P = TypeVar("P", bound=Proxy)

_OPEN_RESOURCES_MAX = 256
REFUSED_S = 3.0
"""How long the gateway repeats the cluster's refusal of a token without asking again."""
_REFUSALS_MAX = 4096
_REFUSAL_POLL_S = 0.02
# A token is CLUSTER:SECRET. Require the cluster name, because without one the client would
# authenticate with the gateway's own certificate.
_BEARER = re.compile(r"bearer +([\w.@-]{1,100}:[!-~]{1,200})", re.ASCII | re.IGNORECASE)
_MISSING = "send `Authorization: Bearer TOKEN`, from `folkmoot token issue`"
_MALFORMED = (
    "the Authorization header is malformed: expected `Bearer` and the whole token that "
    "`folkmoot token issue` printed, which starts with the cluster's name and a colon"
)
_REJECTED = "the token is invalid, expired or revoked: get one with `folkmoot token issue NAME`"


class Client:
    """One session with the cluster, and the quotas and open resources of the callers that share
    it.
    """

    def __init__(self, cluster: folkmoot.Cluster, quotas: Iterable[Quota]) -> None:
        self.cluster = cluster
        self.body_bytes, self.streams, self.waiters = quotas
        self.requests = 0
        self.used_at = time.monotonic()
        self.open_resources: dict[str, Proxy] = {}

    @property
    def is_idle(self) -> bool:
        """Whether closing the session would affect no caller."""
        return not self.requests

    @property
    def is_closed(self) -> bool:
        """Whether the client has closed permanently, for example because its token was revoked."""
        return self.cluster.state is ConnectionState.CLOSED

    async def wait_connected(self, patience_s: float) -> None:
        """Raise Problem unless the session is connected within this time."""
        try:
            await self.cluster.wait_ready(patience_s)
        except folkmoot.OperationTimeout:
            raise disconnected() from None

    def keep_open(self, proxy: P) -> P:
        """Cache a proxy, so that its resource stays open between requests, and return the proxy.

        Dropping the last proxy closes the resource, which costs a log entry. The cache has a size
        limit, and the pool clears it periodically.
        """
        self.open_resources[proxy.name] = proxy
        if len(self.open_resources) > _OPEN_RESOURCES_MAX:
            del self.open_resources[next(iter(self.open_resources))]
        return proxy


class ClientPool:
    """Opens and closes clients. A token enters the pool only after the cluster has accepted it."""

    def __init__(self, settings: Settings) -> None:
        is_remote = with_scheme(settings.url).startswith((SCHEME, SECURE_SCHEME))
        self.needs_token = is_remote and bool(settings.client.tls.directory)
        self._settings = settings
        self._limits = limits = settings.limits
        self._quotas = (
            Quota("bytes of pending bodies", limits.pending_body_bytes),
            Quota("streams", limits.streams),
            Quota("waiters", limits.waiters),
        )
        self._clients: dict[str, Client] = {}
        self._verifying: dict[str, asyncio.Task[None]] = {}
        self._refusals: dict[str, tuple[float, folkmoot.FolkmootError]] = {}
        """When and why each token was last refused, oldest first."""
        self._tasks: set[asyncio.Task[Any]] = set()
        self._token_prefix = ""
        self._last_evicted: folkmoot.Cluster | None = None
        """The most recently evicted client. An empty pool gets the members' addresses from it."""
        self._closed = asyncio.Event()

    @property
    def has_failed(self) -> bool:
        """Whether the gateway's only client has closed, so that the gateway needs a restart.

        Always False if callers need tokens, because their clients are reopened on demand.
        """
        return not self.needs_token and self._clients[""].is_closed

    @property
    def is_connected(self) -> bool:
        """Whether any session is connected."""
        return any(one.cluster.state is ConnectionState.CONNECTED for one in self._clients.values())

    @property
    def has_sessions(self) -> bool:
        """Whether any session is connected or reconnecting."""
        return not all(one.is_closed for one in self._clients.values())

    @property
    def members(self) -> Sequence[str]:
        """The members' addresses as the sessions last saw them. Empty if only the URL is known."""
        best = self._best_informed()
        learned = None if best is None else best._learned()  # noqa: SLF001 - deliberately private
        return () if learned is None else learned.cluster.members

    async def start(self) -> None:
        """Start the periodic cleanup, and open the shared client if callers need no token.

        This waits for a connection until the connect timeout, but succeeds if the cluster is down.
        """
        self._track(asyncio.create_task(self._sweep()))
        if not self.needs_token:
            cluster = await self._cluster("").start()
            self._clients[""] = Client(cluster, self._quotas)
            with suppress(folkmoot.OperationTimeout):
                await cluster.wait_ready(self._settings.client.connect_timeout_s)

    async def close(self) -> None:
        """Close all sessions."""
        self._closed.set()
        for task in self._verifying.values():
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(one.cluster.close() for one in self._clients.values()))

    async def client_for(self, authorization: str, patience_s: float | None = None) -> Client:
        """Return the client for an Authorization header.

        The caller must increment `client.requests` before its next await, or the client could be
        evicted as idle.
        """
        if not self.needs_token:
            return self._clients[""]
        if not (match := _BEARER.fullmatch(authorization)):
            raise unauthorized(_MALFORMED if authorization else _MISSING)
        token = match[1]
        while (client := self._clients.get(token)) is None or client.is_closed:
            verifying = self._verifying.get(token) or self._start_verifying(token)
            with anyio.move_on_after(patience_s) as scope:
                await asyncio.shield(verifying)
            if scope.cancelled_caught:
                raise disconnected()
        refusal = client.cluster.client.core.connector.refusal
        if refusal.error is not None:  # it has lost its session, and gets no new one
            refusal.shorten()
            raise _refused(refusal.error)
        return client

    def _start_verifying(self, token: str) -> asyncio.Task[None]:
        if self._closed.is_set():
            raise draining()
        if not token.startswith(self._token_prefix):
            raise unauthorized(_REJECTED)
        if token in self._refusals:
            refused_at, error = self._refusals[token]
            # Leave half of the verifications to tokens that have not been refused.
            is_busy = 2 * len(self._verifying) >= self._limits.unverified_tokens
            if is_busy or time.monotonic() < refused_at + REFUSED_S:
                raise _refused(error)
            del self._refusals[token]
        if len(self._verifying) >= self._limits.unverified_tokens:
            raise overloaded("unverified tokens", self._limits.unverified_tokens)
        try:
            cluster = self._cluster(token)
        except folkmoot.ConfigError:
            raise unauthorized(_REJECTED) from None
        if token in self._clients:
            self._evict(token)
        task = self._verifying[token] = asyncio.create_task(self._verify(token, cluster))
        task.add_done_callback(lambda _: self._verifying.pop(token))
        self._track(task)
        return task

    async def _verify(self, token: str, cluster: folkmoot.Cluster) -> None:
        try:
            await cluster.start()
            await _wait_for_session(cluster, self._settings.timeout_s)
            self._make_room()
        except BaseException as error:
            await cluster.close()
            if isinstance(error, folkmoot.PermissionDenied | folkmoot.LimitExceeded):
                # Keep a copy, because the traceback refers to the whole client.
                self._refusals[token] = time.monotonic(), type(error)(*error.args)
                if len(self._refusals) > _REFUSALS_MAX:
                    del self._refusals[next(iter(self._refusals))]
                raise _refused(error) from None
            if self._closed.is_set():
                raise draining() from None
            raise
        self._token_prefix = token[: token.index(":") + 1]
        self._clients[token] = Client(cluster, [quota.share() for quota in self._quotas])

    def _make_room(self) -> None:
        if len(self._clients) >= self._limits.tokens:
            idle = [token for token, client in self._clients.items() if client.is_idle]
            if not idle:
                raise overloaded("tokens in use", self._limits.tokens)
            self._evict(min(idle, key=lambda token: self._clients[token].used_at))

    async def _sweep(self) -> None:
        idle_s = self._limits.idle_client_s
        while not self._closed.is_set():
            for token, client in list(self._clients.items()):
                client.open_resources.clear()
                if token and client.is_idle and time.monotonic() > client.used_at + idle_s:
                    self._evict(token)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._closed.wait(), idle_s / 4)

    def _evict(self, token: str) -> None:
        self._last_evicted = self._clients.pop(token).cluster
        self._track(asyncio.create_task(self._last_evicted.close()))

    def _track(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _cluster(self, token: str) -> folkmoot.Cluster:
        settings, base = self._settings, self._settings.client
        config = attrs.evolve(
            base,
            name="gateway " + (base.name or f"{socket.gethostname()}:{os.getpid()}"),
            # Grants belong to leases, not to this session. A long session timeout thus delays no
            # release, and lets requests survive an outage.
            session_timeout_s=settings.max_ttl_s / (1 - base.drift_margin),
            operation_timeout_s=settings.timeout_s,
            tls=attrs.evolve(base.tls, token=token, token_file=""),
        )
        cluster = folkmoot.open(settings.url, config=config)
        if (best := self._best_informed()) is not None:
            cluster._inherited = best._learned()  # noqa: SLF001 - deliberately private
        return cluster

    def _best_informed(self) -> folkmoot.Cluster | None:
        """Return the client that is most likely to know the cluster's current members."""
        clients = sorted(self._clients.values(), key=lambda one: (not one.is_closed, one.used_at))
        return clients[-1].cluster if clients else self._last_evicted


async def _wait_for_session(cluster: folkmoot.Cluster, timeout_s: float) -> None:
    """Like `Cluster.wait_ready`, but raise a definite refusal instead of waiting through it."""
    refusal, ends_at = cluster.client.core.connector.refusal, time.monotonic() + timeout_s
    while refusal.error is None:
        try:
            return await cluster.wait_ready(_REFUSAL_POLL_S)
        except folkmoot.OperationTimeout:
            if time.monotonic() >= ends_at:
                raise
    raise refusal.error


def _refused(error: folkmoot.FolkmootError) -> Problem:
    if isinstance(error, folkmoot.PermissionDenied):
        return unauthorized(_REJECTED)
    return Problem(429, error.code, str(error), retry_after=REFUSED_S)
