"""Clients on asyncio, trio and threads reach a named server over real sockets."""

import asyncio
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot
import folkmoot.sync
from folkmoot.client.session.connector import Connector
from folkmoot.settings.certificates import issue, make_authority
from tests.support.core.lone_node import over_tcp
from tests.support.network.loopback import black_hole, mock_getaddrinfo

SAFETY_S = 20
linux = pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")


class Rig:
    def __init__(self, stack, backend):
        self.stack, self.backend = stack, backend
        self.answer, self.lookup_s = ["127.0.0.1"], 0
        self.server_loop = stack.enter_context(start_blocking_portal())
        node = over_tcp("name.test")
        self.server = stack.enter_context(self.server_loop.wrap_async_context_manager(node))
        self.port = int(self.server.addresses[0].rpartition(":")[2])

    def look_up(self, name):
        threading.Event().wait(self.lookup_s)
        return self.answer

    def acquire(self, **settings):
        url, enter = f"folkmoot://name.test:{self.port}", self.stack.enter_context
        config = folkmoot.ClientConfig(session_timeout_s=60, **settings)
        if self.backend == "threads":
            self.call = lambda function: function()
            self.cluster = enter(folkmoot.sync.open(url, config=config))
        else:
            loop = enter(start_blocking_portal(self.backend))
            self.call = loop.call
            self.cluster = enter(loop.wrap_async_context_manager(folkmoot.open(url, config=config)))
        self.call(lambda: self.cluster.wait_ready(SAFETY_S))
        return self.call(lambda: self.cluster.lock("job").acquire(timeout=SAFETY_S))

    def survives_reconnect(self, grant):
        self.server_loop.call(self.server.cut)
        self.call(lambda: self.cluster.map("m").set("k", 1, fence=grant, timeout=SAFETY_S))
        return self.call(lambda: grant.held)


@pytest.fixture(params=["asyncio", "trio", "threads"])
def rig(request, monkeypatch):
    with ExitStack() as stack:
        rig = Rig(stack, request.param)
        monkeypatch.setattr(socket, "getaddrinfo", mock_getaddrinfo(rig.look_up))
        yield rig


def test_lookup_slower_than_the_connect_timeout(rig):
    rig.lookup_s = 0.3
    assert rig.survives_reconnect(rig.acquire(connect_timeout_s=0.2))


@linux
def test_first_address_is_dead(rig):
    rig.answer = ["127.0.0.2", "127.0.0.1"]
    with black_hole("127.0.0.2", rig.port):
        assert rig.survives_reconnect(rig.acquire())


def test_dns_outage(rig):
    grant = rig.acquire()
    rig.answer = []
    assert rig.survives_reconnect(grant)


@linux
def test_name_moves(rig):
    grant, server = rig.acquire(), rig.server
    listen = partial(server.transport.listen, frame_bytes_max=1 << 20)
    rig.server_loop.call(server.stop_listening)
    rig.server_loop.call(listen, f"127.0.0.2:{rig.port}", server.server.incoming.accept_client)
    rig.answer = ["127.0.0.2"]
    assert rig.survives_reconnect(grant)


@pytest.mark.parametrize("rig", ["asyncio", "trio"], indirect=True)
def test_thread_pools_are_full(rig):
    done = threading.Event()

    async def main():
        if rig.backend == "asyncio":
            loop = asyncio.get_running_loop()
            loop.set_default_executor(ThreadPoolExecutor(1))
            loop.run_in_executor(None, done.wait)
        limiter = anyio.to_thread.current_default_thread_limiter()
        limiter.total_tokens = 1
        try:
            async with limiter, folkmoot.open(f"folkmoot://name.test:{rig.port}") as cluster:
                assert (await cluster.lock("job").acquire(timeout=SAFETY_S)).held
        finally:
            done.set()

    anyio.run(main, backend=rig.backend)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_session_learns_of_a_handshake_that_is_never_answered(backend, tmp_path, monkeypatch):
    make_authority(tmp_path, "test")
    tls, _ = issue(tmp_path, "client", "app")

    async def main(port):
        began = anyio.Event()
        monkeypatch.setattr(Connector, "handshaking", lambda *_: began.set())
        async with folkmoot.open(f"folkmoots://127.0.0.1:{port}", tls=str(tls)):
            with anyio.move_on_after(SAFETY_S):
                await began.wait()
        return began.is_set()

    with socket.create_server(("127.0.0.1", 0)) as frozen:
        assert anyio.run(main, frozen.getsockname()[1], backend=backend)
