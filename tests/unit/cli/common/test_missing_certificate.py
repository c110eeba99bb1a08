"""A caller without a certificate gets advice about TLS, and no advice that misleads."""

import socket
import struct

import anyio
import pytest
from anyio.abc import SocketAttribute

import folkmoot
from folkmoot.cli.common.exits import failure_of
from folkmoot.cli.common.server_questions import conversation
from folkmoot.cli.local.processes import plan
from folkmoot.core.config import JoinConfig, NodeConfig, TlsConfig
from folkmoot.core.errors import ConnectionLost
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.server.node import Node
from folkmoot.server.peer import Absence
from folkmoot.settings import certificates
from folkmoot.transport.tls_hint import TLS_HINT
from tests.support.polling import until


@pytest.fixture
async def address(tmp_path):
    certificates.make_authority(tmp_path, "here")
    certificates.issue(tmp_path, "node", "1")
    (member,) = plan(1, 0)
    async with Node(NodeConfig(members=(member,), tls=TlsConfig(directory=f"{tmp_path}/node-1"))):
        yield member.client_address


@pytest.mark.real_time
async def test_client_timeout_mentions_tls(address):
    async with folkmoot.open(f"folkmoot://{address}") as cluster:
        message = ""
        with anyio.fail_after(10):
            while TLS_HINT not in message:
                with pytest.raises(folkmoot.OperationTimeout) as caught:
                    await cluster.wait_ready(timeout=0.05)
                message = str(caught.value)


@pytest.mark.real_time
async def test_joining_server_mentions_tls_and_not_a_new_cluster(address, monkeypatch):
    (member,) = plan(1, 0)
    own = {"peer_address": member.peer_address, "client_address": member.client_address}
    reasons = []
    with anyio.move_on_after(10) as scope:

        def record(self, why, now):
            reasons.append(why)
            scope.cancel()

        monkeypatch.setattr(Absence, "record_failure", record)
        async with Node(NodeConfig(**own, join=JoinConfig(addresses=address))):
            await anyio.sleep_forever()
    assert TLS_HINT in reasons[0]
    assert "without --join" not in reasons[0]


@pytest.mark.real_time
@pytest.mark.parametrize("is_reset", [False, True])
@pytest.mark.parametrize("has_reply", [False, True])
async def test_close_or_reset_mentions_tls_only_before_a_reply(is_reset, has_reply):
    async def serve(stream):
        async with stream:
            await stream.receive()
            if has_reply:
                await stream.send(encode(FrameType.LEADER, 1, ""))
                await stream.receive()
            if is_reset:
                raw = stream.extra(SocketAttribute.raw_socket)
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    address = f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}"
    async with listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve)
        async with conversation(address, timeout_s=5) as connection:
            if has_reply:
                await until(lambda: connection._has_reply)
                connection.send("status")
            with pytest.raises(ConnectionLost) as caught:
                await connection.answer()
        tasks.cancel_scope.cancel()
    assert (TLS_HINT in str(caught.value)) != has_reply
    assert ("folkmoot up" in failure_of(caught.value).hint) == has_reply
