"""A caller without a certificate gets advice about TLS, and no advice that misleads."""

import anyio
import pytest

import folkmoot
from folkmoot.cli.common.exits import failure_of
from folkmoot.cli.common.server_questions import Conversation
from folkmoot.cli.local.processes import plan
from folkmoot.core.config import JoinConfig, NodeConfig, TlsConfig
from folkmoot.core.errors import ConnectionLost
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.server.peer import Absence
from folkmoot.node import Node
from folkmoot.settings import certificates
from folkmoot.transport.tls_hint import TLS_HINT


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
    assert "folkmoot certs issue client" in failure_of(caught.value).hint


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


@pytest.mark.parametrize("end", [anyio.EndOfStream, anyio.BrokenResourceError])
@pytest.mark.parametrize("has_reply", [False, True])
async def test_close_or_reset_mentions_tls_only_before_a_reply(end, has_reply):
    replies = [encode(FrameType.LEADER, 1, "")] * has_reply

    class Stream:
        async def receive(self):
            if replies:
                return replies.pop()
            raise end

    with pytest.raises(ConnectionLost) as caught:
        await Conversation("here:1", Stream(), 5).answer()
    assert (TLS_HINT in str(caught.value)) != has_reply
    assert ("folkmoot up" in failure_of(caught.value).hint) == has_reply
