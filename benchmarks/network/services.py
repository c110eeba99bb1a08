"""A DNS server and TCP proxies, which run in daemon threads on the bridge's host."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from threading import Thread

Address = tuple[str, int]
_HEADER_BYTES = 12
_TYPE_A = b"\0\1"


def _start(function: Callable[..., None], *args: object) -> None:
    Thread(target=function, args=args, daemon=True).start()


def serve_dns(address: str, records: Mapping[str, str]) -> None:
    """Answer A queries from `records`, which maps a name's first label to its current address."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, 53))

    def serve() -> None:
        while True:
            query, client = server.recvfrom(512)
            server.sendto(_answer(query, records), client)

    _start(serve)


def _answer(query: bytes, records: Mapping[str, str]) -> bytes:
    """Build a response as in RFC 1035, section 4.1."""
    question = query[_HEADER_BYTES : query.index(0, _HEADER_BYTES) + 5]
    found = records.get(question[1 : 1 + question[0]].decode())
    record = b""
    if found and question[-4:-2] == _TYPE_A:
        record = struct.pack(">HHHIH", 0xC000 | _HEADER_BYTES, 1, 1, 0, 4) + socket.inet_aton(found)
    return query[:2] + struct.pack(">5H", 0x8580, 1, bool(record), 0, 0) + question + record


class Proxies:
    """TCP proxies that can stop forwarding while they still acknowledge what they receive."""

    def __init__(self) -> None:
        self._forwarding: set[socket.socket] = set()
        self._silent: set[socket.socket] = set()

    def add(self, address: Address, target: Address) -> None:
        _start(self._accept, socket.create_server(address), target)

    def silence(self) -> None:
        """Discard all further data of the existing connections. New ones work."""
        assert self._forwarding, "no connection uses the proxies"
        self._silent |= self._forwarding

    def _accept(self, listener: socket.socket, target: Address) -> None:
        while True:
            near, _ = listener.accept()
            try:
                far = socket.create_connection(target)
            except OSError:
                near.close()
                continue
            _start(self._forward, near, far)
            _start(self._forward, far, near)

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        self._forwarding.add(sink)
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if sink not in self._silent:
                    sink.sendall(data)
        if sink not in self._silent:
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)
