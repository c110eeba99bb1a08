"""The TCP transport: connecting, listening and choosing the link implementation.

Links are `ProtocolLink` on asyncio and uvloop, and `StreamLink` on trio. Tests pass `streams=True`
to check both against the same contract on asyncio. Socket buffer sizes are left alone, because
setting them disables the kernel's automatic tuning, which measured faster.

This module has its own accept loop, because event loops handle running out of file descriptors
differently: one logs a traceback every second, and another stops listening. This loop pauses before
the last descriptors are used (`runtime/system/descriptors.py`), and logs at most once a minute. New
connections wait in the kernel's backlog meanwhile.

When a server dies, all its clients reconnect to another at once. On asyncio, connections are
therefore accepted in batches, and a full batch is first cleared of connections that the peer has
closed. Otherwise an overloaded server would spend all its time on clients that have timed out.

With `credentials`, all links use TLS and have an `identity`. Handshakes are limited
(`handshakes.py`), and a link is closed when its certificate expires or a trusted CA is removed.
With `users`, a link from any other user is closed before it delivers a frame.
"""

from __future__ import annotations

import abc
import asyncio
import errno
import ipaddress
import math
import os
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Self
from weakref import WeakValueDictionary

import anyio
from anyio.abc import ByteStream, SocketAttribute, SocketListener, SocketStream

from folkmoot.core.diagnostics.obstacles import Obstacle, with_obstacle
from folkmoot.core.errors import ConfigError, ConnectionLost, PermissionDenied
from folkmoot.core.protocol.address import (
    cause_of,
    os_error_of,
    parse_address,
    printable,
)
from folkmoot.core.protocol.link import (
    CLOSE_TIMEOUT_S,
    SEND_BUFFER_BYTES_MAX,
    HandshakeObserver,
    Link,
    Listener,
    OnLink,
    Receiver,
)
from folkmoot.runtime import loggers
from folkmoot.runtime.backend import running_backend
from folkmoot.runtime.system import event_loop
from folkmoot.runtime.system.descriptors import is_one_of_the_last, room_for_links
from folkmoot.runtime.system.local_users import LocalUsers
from folkmoot.runtime.system.socket_options import ARE_INHERITED, has_peer_closed, set_options
from folkmoot.transport.base import BaseLink, BaseTransport
from folkmoot.transport.credentials import Credentials, Proof
from folkmoot.transport.dialer import Dialer
from folkmoot.transport.handshakes import HandshakeFailed, Handshakes
from folkmoot.transport.protocol_link import PlainLink, ProtocolLink
from folkmoot.transport.refusal_log import RefusalLog
from folkmoot.transport.resolver import Resolver
from folkmoot.transport.secure_link import SecureLink
from folkmoot.transport.secure_stream import SecureStream
from folkmoot.transport.stream_link import StreamLink
from folkmoot.transport.tls import Tls

logger = loggers.transport

_EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
_EXHAUSTED_PAUSE_S = 0.1
_EXHAUSTED_LOG_INTERVAL_S = 60.0
"""The interval between log messages while descriptors or memory remain exhausted."""
_UNREACHABLE = (OSError, ValueError, OverflowError)
"""The errors that connecting can raise. Python rejects some host names before any lookup."""
_BACKLOG = 1 << 16
"""The requested listen backlog. The system's limit is usually lower (net.core.somaxconn, 4096, on
Linux). Connection attempts beyond it are dropped silently, and TCP retries after a second.
"""
ACCEPTED_MAX = 64
"""The most connections to accept per event loop iteration. This many take about 5 ms."""
ACCEPTED_TLS_MAX = 8
"""Replaces ACCEPTED_MAX under TLS. It is lower, because each handshake takes milliseconds."""
REVIEW_S = 1.0
"""The interval for reloading changed certificates and rechecking each link's authentication."""
_RECEIVE_BYTES = 256 << 10
SILENCE_MAX_S = 5.0


class TcpTransport(BaseTransport):
    """Links over TCP.

    Args:
        streams: Use anyio streams on asyncio as well.
        send_buffer_bytes_max: A link with more unsent bytes than this is closed.
        close_timeout_s: How long a closing link waits for its peer.
        silence_max_s: Close a link whose sent data stays unacknowledged for this long, on systems
            with TCP_USER_TIMEOUT. Otherwise a link that loses all packets stays open for minutes,
            and TCP's backoff keeps it silent for as long again after the network recovers.
        credentials: The certificates for mutual TLS, or None for plaintext.
        users: The local users whose plaintext connections are accepted, or None for anyone.
    """

    def __init__(
        self,
        *,
        streams: bool = False,
        send_buffer_bytes_max: int = SEND_BUFFER_BYTES_MAX,
        close_timeout_s: float = CLOSE_TIMEOUT_S,
        silence_max_s: float = SILENCE_MAX_S,
        credentials: Credentials | None = None,
        users: LocalUsers | None = None,
    ) -> None:
        super().__init__(
            send_buffer_bytes_max=send_buffer_bytes_max, close_timeout_s=close_timeout_s
        )
        self.silence_max_s = silence_max_s
        self.credentials = credentials
        self.users = users
        self._proofs: dict[BaseLink, Proof] = {}
        self._streams = streams
        self._resolver = Resolver(self.start_soon)
        self._dialer = Dialer(self._resolver)
        self._last_links: WeakValueDictionary[str, Link] = WeakValueDictionary()
        self.receive_buffer = memoryview(bytearray(_RECEIVE_BYTES))

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self.start_soon(self._resolver.run)
        if self.credentials is not None:
            self.start_soon(self._recheck_certificates, self.credentials)
        return self

    async def connect(self, address: str, receiver: Receiver, *, frame_bytes_max: int) -> Link:
        """Connect to `address` (see Transport.connect). `dialer.py` chooses the IP address."""
        self._open()
        host, port = parse_address(address)
        last = self._last_links.get(address)
        is_connected = last is not None and not last.closed
        try:
            if self._uses_streams():
                stream = await self._dialer.dial(
                    host, port, _open_stream, anyio.aclose_forcefully, is_connected=is_connected
                )
                link = await self._stream_link(stream, receiver, frame_bytes_max)
            else:
                sock = await self._dialer.dial(
                    host, port, _open_socket, _close_socket, is_connected=is_connected
                )
                link = await self._protocol_link(sock, receiver, frame_bytes_max)
        except _UNREACHABLE as error:
            lost = ConnectionLost(f"cannot connect to {address}: {cause_of(error)}")
            obstacle = error.obstacle if isinstance(error, HandshakeFailed) else Obstacle.NONE
            raise with_obstacle(lost, obstacle) from error
        self._last_links[address] = link
        return link

    def prefetch(self, addresses: Iterable[str]) -> None:
        """Resolve names in the background (see Transport.prefetch)."""
        for address in addresses:
            with suppress(ConfigError):  # connect() reports it
                self._resolver.prefetch([parse_address(address)[0]])

    async def listen(
        self, address: str, on_link: OnLink, *, frame_bytes_max: int, anonymous: bool = False
    ) -> Listener:
        """Accept links at `address` (see Transport.listen). A host name binds one IP address."""
        tasks = self._open()
        host, port = parse_address(address)
        try:
            multi = await anyio.create_tcp_listener(
                local_host=await _resolve(host, port), local_port=port, backlog=_BACKLOG
            )
        except _UNREACHABLE as error:
            raise ConfigError(f"cannot listen on {address}: {cause_of(error)}") from error
        accepting = multi.listeners[0]
        assert isinstance(accepting, SocketListener), f"{accepting!r} is not a listening socket"
        kind = _StreamListener if self._uses_streams() else _ProtocolListener
        listener = kind(self, accepting, on_link, frame_bytes_max)
        listener.anonymous = anonymous
        self.add_listener(listener)
        tasks.start_soon(listener.run)
        return listener

    def start_soon(self, function: Callable[..., Awaitable[object]], *args: object) -> None:
        """Start a task that ends with the transport."""
        self._running().start_soon(function, *args)

    def identify(self, link: BaseLink, tls: Tls | None) -> None:
        """Set a TLS link's identity, and register the link for periodic rechecks."""
        if tls is not None:
            assert tls.proof is not None, f"{link} has not finished its handshake"
            link.identity, self._proofs[link] = tls.proof.subject, tls.proof
            link.tls, link.certificate_ends_at = tls, tls.proof.ends_at

    def discard(self, link: BaseLink) -> None:
        """Stop tracking a link that was reported closed."""
        self._proofs.pop(link, None)
        super().discard(link)

    async def _recheck_certificates(self, credentials: Credentials) -> None:
        """Close links whose authentication has lapsed. Peers with valid certificates reconnect."""
        while True:
            await anyio.sleep(REVIEW_S)
            credentials.current()
            closed: Counter[str] = Counter()
            for link, proof in self._proofs.items():
                if not link.closed and (reason := credentials.lapse_of(proof)):
                    link.close(reason)
                    closed[reason] += 1
            for reason, count in closed.items():
                logger.warning("%s; connections closed: %d", reason, count)

    def start(self, link: StreamLink) -> None:
        """Start the task that reads and writes a stream link."""
        self._running().start_soon(link.run)

    def links_available(self) -> int:
        """Return how many more links there are file descriptors for."""
        return room_for_links()

    @property
    def identity(self) -> str | None:
        """The identity that this side presents to peers (see Link.identity)."""
        return None if self.credentials is None else self.credentials.subject

    @property
    def can_write_at_once(self) -> bool:
        """Whether links with `immediate` set write their data before `send` returns."""
        return not self._uses_streams()

    def _uses_streams(self) -> bool:
        return self._streams or running_backend() == "trio"

    def _begin_tls(self, receiver: Receiver) -> Tls | None:
        """Return the TLS state for a new outgoing connection, or None if TLS is off.

        With TLS, a receiver that is a `HandshakeObserver` is also told that the handshake begins.
        """
        if self.credentials is None:
            return None
        if isinstance(receiver, HandshakeObserver):
            receiver.on_handshake()
        return Tls(self.credentials, accepts=False)

    async def _protocol_link(
        self, sock: socket.socket, receiver: Receiver, frame_bytes_max: int
    ) -> Link:
        loop = asyncio.get_running_loop()
        tls = self._begin_tls(receiver)
        parts = self, self.receive_buffer, frame_bytes_max, self.silence_max_s
        link = PlainLink(*parts) if tls is None else SecureLink(*parts, tls)
        try:
            with anyio.CancelScope(shield=True):  # briefly, until the link owns the socket
                await loop.create_connection(lambda: link, sock=sock)
        except OSError:
            sock.close()
            raise
        if isinstance(link, SecureLink):
            await link.shake_hands()
        self.identify(link, tls)
        # No frame has been delivered yet, and none can be until the caller next awaits.
        self._refuse_if_closing(link)
        link.hand_out(receiver)
        link.start_reading()
        return link

    async def _stream_link(
        self, plain: SocketStream, receiver: Receiver, frame_bytes_max: int
    ) -> Link:
        remote = await _prepare(plain, self.silence_max_s)
        tls = self._begin_tls(receiver)
        stream = plain if tls is None else SecureStream(plain, tls)
        if isinstance(stream, SecureStream):
            await stream.shake_hands()
        link = StreamLink(self, stream, remote, frame_bytes_max)
        self.identify(link, tls)
        if self._closing:
            await anyio.aclose_forcefully(stream)
        self._refuse_if_closing(link)
        link.hand_out(receiver)
        self.start(link)
        return link

    def _refuse_if_closing(self, link: BaseLink) -> None:
        if self._closing:
            link.abort("the transport was closed")
            raise ConnectionLost(f"connected to {link.remote}, but the transport was closed")


class _TcpListener(abc.ABC):
    """One listening socket and its accept loop."""

    anonymous = False
    """Whether this listener accepts TLS clients that present no certificate."""

    def __init__(
        self, owner: TcpTransport, listener: SocketListener, on_link: OnLink, frame_bytes_max: int
    ) -> None:
        self._raw = _raw_socket(listener)
        self.address = printable(self._raw.getsockname())
        self._owner = owner
        self._listener = listener
        self._on_link = on_link
        self._frame_bytes_max = frame_bytes_max
        self._scope = anyio.CancelScope()
        self._stopped = anyio.Event()
        self._handshakes = Handshakes(self.address)
        self._refusals = RefusalLog(logger)

    async def aclose(self) -> None:
        self._scope.cancel()
        await self._stopped.wait()

    async def run(self) -> None:
        """Accept connections until closed. A failed connection does not stop the listener."""
        try:
            with self._scope:
                await self._accept_loop()
        finally:
            with anyio.CancelScope(shield=True):
                await self._listener.aclose()
            self._owner.discard_listener(self)
            self._stopped.set()

    async def _accept_loop(self) -> None:
        logged_at = -math.inf
        while True:
            try:
                await self._accept()
            except (OSError, anyio.BrokenResourceError) as error:
                cause = os_error_of(error)
                if cause is None or cause.errno not in _EXHAUSTED:
                    logger.info("a connection to %s failed: %s", self.address, cause_of(error))
                    await anyio.lowlevel.checkpoint()
                    continue
                if anyio.current_time() >= logged_at + _EXHAUSTED_LOG_INTERVAL_S:
                    logged_at = anyio.current_time()
                    logger.error(
                        "%s accepts no connections for now: %s; raise the limit (ulimit -n) or "
                        "lower connections_max",
                        self.address,
                        cause_of(error),
                    )
                await anyio.sleep(_EXHAUSTED_PAUSE_S)

    def _refusal(self, sock: Any) -> str:
        """Return why the user who made this connection is refused, or "" to admit it."""
        users = self._owner.users
        return "" if users is None else users.refusal(sock)

    def _attach(self, refusal: str, link: BaseLink) -> None:
        """Give a link its receiver. If there is a `refusal`, close the link with that reason."""
        if self._owner.accept(link, self._on_link, self.address) and refusal:
            self._refusals.add(f"refusing {link.remote}", refusal, anyio.current_time())
            link.refuse(PermissionDenied(refusal))

    def _new_tls(self) -> Tls:
        credentials = self._owner.credentials
        assert credentials is not None, "TLS needs credentials"
        return Tls(credentials, accepts=True, anonymous=self.anonymous)

    @abc.abstractmethod
    async def _accept(self) -> None:
        """Accept one or more connections, and start a link or a handshake for each."""


class _ProtocolListener(_TcpListener):
    def __init__(
        self, owner: TcpTransport, listener: SocketListener, on_link: OnLink, frame_bytes_max: int
    ) -> None:
        super().__init__(owner, listener, on_link, frame_bytes_max)
        self._silence_max_s: float | None = owner.silence_max_s
        if ARE_INHERITED:
            set_options(self._raw, owner.silence_max_s)
            self._silence_max_s = None

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        first = await event_loop.accept(self._raw)
        failure: BaseException | None
        accepted, failure = self._accept_batch(first)
        if self._owner.credentials is not None:
            for sock in accepted:
                handshake = partial(self._secure, sock)
                self._owner.start_soon(self._handshakes.run, handshake, _remote_of(sock))
            await anyio.lowlevel.checkpoint()  # let the handshakes count towards their limit first
            if failure is not None:
                raise failure
            return
        made = [
            loop.connect_accepted_socket(partial(self._make_link, self._refusal(sock)), sock)
            for sock in accepted
        ]
        with anyio.CancelScope(shield=True):  # closing the listener must not cancel new links
            ends = await asyncio.gather(*made, return_exceptions=True)
        for sock, end in zip(accepted, ends, strict=True):
            if isinstance(end, BaseException):
                sock.close()
                failure = failure or end
        if failure is not None:
            raise failure

    async def _secure(self, sock: socket.socket) -> None:
        """Perform the TLS handshake on an accepted socket, and attach its receiver."""
        owner, tls = self._owner, self._new_tls()
        parts = owner, owner.receive_buffer, self._frame_bytes_max, self._silence_max_s
        link = SecureLink(*parts, tls)
        try:
            with anyio.CancelScope(shield=True):  # briefly, until the link owns the socket
                await asyncio.get_running_loop().connect_accepted_socket(lambda: link, sock)
        except BaseException:
            sock.close()
            raise
        await link.shake_hands()
        owner.identify(link, tls)
        if owner.accept(link, self._on_link, self.address):
            link.start_reading()

    def _accept_batch(self, first: socket.socket) -> tuple[list[socket.socket], OSError | None]:
        """Accept a batch that starts with `first`. Also return any error that cut it short."""
        accepted, sock = [], first
        limit = ACCEPTED_MAX if self._owner.credentials is None else ACCEPTED_TLS_MAX
        try:
            while True:
                try:
                    _check_descriptor_reserve(sock.fileno())
                except OSError:
                    sock.close()
                    raise
                accepted.append(sock)
                if len(accepted) == limit:
                    return _drop_disconnected(accepted), None
                sock, _ = self._raw.accept()
                sock.setblocking(False)
        except BlockingIOError:
            return accepted, None
        except OSError as error:
            return accepted, error

    def _make_link(self, refusal: str) -> ProtocolLink:
        owner, attach = self._owner, partial(self._attach, refusal)
        return PlainLink(
            owner, owner.receive_buffer, self._frame_bytes_max, self._silence_max_s, attach
        )


def _remote_of(sock: socket.socket) -> str:
    try:
        return printable(sock.getpeername())
    except OSError:
        return printable(None)  # it has been reset already


def _drop_disconnected(accepted: list[socket.socket]) -> list[socket.socket]:
    """Close the sockets whose peers are known to have disconnected, and return the rest."""
    found = []
    for sock in accepted:
        if has_peer_closed(sock):
            sock.close()
        else:
            found.append(sock)
    return found


class _StreamListener(_TcpListener):
    async def _accept(self) -> None:
        stream = await event_loop.accept_stream(self._raw)
        try:
            _check_descriptor_reserve(_raw_socket(stream).fileno())
        except OSError:
            await anyio.aclose_forcefully(stream)
            raise
        remote = await _prepare(stream, self._owner.silence_max_s)
        if self._owner.credentials is None:
            self._hand_out(stream, remote, None, self._refusal(_raw_socket(stream)))
        else:
            self._owner.start_soon(
                self._handshakes.run, partial(self._secure, stream, remote), remote
            )

    async def _secure(self, stream: SocketStream, remote: str) -> None:
        """Perform the TLS handshake on an accepted stream, and attach its receiver."""
        tls = self._new_tls()
        secured = SecureStream(stream, tls)
        await secured.shake_hands()
        self._hand_out(secured, remote, tls)

    def _hand_out(
        self, stream: ByteStream, remote: str, tls: Tls | None, refusal: str = ""
    ) -> None:
        link = StreamLink(self._owner, stream, remote, self._frame_bytes_max)
        self._owner.identify(link, tls)
        self._attach(refusal, link)
        self._owner.start(link)  # even if that failed, because `run` closes the stream


async def _open_stream(ip: str, port: int) -> SocketStream:
    return await anyio.connect_tcp(ip, port)


async def _open_socket(ip: str, port: int) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET)
    try:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, (ip, port))
    except BaseException:
        sock.close()
        raise
    return sock


async def _close_socket(sock: socket.socket) -> None:
    sock.close()


async def _resolve(host: str, port: int) -> str:
    """Return the IP address to listen on."""
    found = await anyio.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    # Prefer IPv4 if the name has both kinds of address, because every client tries it.
    return min(found, key=lambda info: info[0] != socket.AF_INET)[4][0]


async def is_loopback(address: str) -> bool:
    """Return whether `listen` would bind a loopback address. Raises ConfigError like `listen`."""
    host, port = parse_address(address)
    try:
        return ipaddress.ip_address(await _resolve(host, port)).is_loopback
    except _UNREACHABLE as error:
        raise ConfigError(f"cannot listen on {address}: {cause_of(error)}") from error


def _check_descriptor_reserve(descriptor: int) -> None:
    """Raise EMFILE if `descriptor` is among the last few, which are reserved for other uses."""
    if is_one_of_the_last(descriptor):
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def _raw_socket(of: SocketListener | SocketStream) -> Any:
    return of.extra_attributes[SocketAttribute.raw_socket]()


async def _prepare(stream: SocketStream, silence_max_s: float) -> str:
    """Set the socket's options and return the other side's address; close `stream` on failure."""
    try:
        raw = _raw_socket(stream)
        set_options(raw, silence_max_s)
        return printable(raw.getpeername())
    except OSError:
        await anyio.aclose_forcefully(stream)
        raise
