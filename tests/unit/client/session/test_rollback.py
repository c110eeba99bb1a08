"""A client ends when its cluster has an older history than the client has seen."""

import shutil

import anyio
import pytest

import folkmoot
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.protocol.client_frames import FrameType
from tests.support.core.client_driver import Driver


def reconnected():
    """A client that had its first command acknowledged at index 20."""
    client = Driver().ready()
    client.opened()
    client.lose()
    client.wait_for_attempt()
    client.accept()
    return client


@pytest.mark.parametrize(
    ("index", "sequence", "state"), [(20, 1, "connected"), (19, 1, "closed"), (90, 0, "closed")]
)
def test_resuming_compares_the_log_and_the_session(index, sequence, state):
    client = reconnected()
    client.receive(FrameType.SESSION, 7, 3000, index, sequence)
    assert client.state_names[-1] == state
    assert ("was rolled back" in client.states[-1].cause) == (state == "closed")


@pytest.mark.parametrize(("index", "state"), [(21, "connected"), (6, "closed")])
def test_a_new_session_compares_the_log(index, state):
    client = reconnected()
    client.receive(FrameType.SESSION_ENDED, 7, "unknown", index - 1)
    client.receive(FrameType.SESSION, index, 3000, index, 0)
    assert client.state_names[-1] == state


@pytest.mark.slow
async def test_a_rolled_back_cluster_fails_old_clients_and_accepts_new_ones(tmp_path):
    peer, address = (f"127.0.0.1:{port}" for port in free_ports(2))

    def server(name):
        return folkmoot.Node(
            folkmoot.NodeConfig(
                data_dir=str(tmp_path / name), peer_address=peer, client_address=address
            )
        )

    async with folkmoot.open(address) as cluster:
        flags = cluster.map("flags")
        async with server("data"):
            await flags.set("mode", "old")
            view, handle = await flags.cached(), await flags.on_change(bool)
            watch = await flags.watch(prefix="other").__aenter__()
        shutil.copytree(tmp_path / "data", tmp_path / "copy")
        async with server("data"):
            for number in range(50):
                await flags.set("mode", number)
        async with server("copy"):
            with anyio.fail_after(20):
                while not (handle.is_closed and view.error):  # noqa: ASYNC110
                    await anyio.sleep(0.01)
                with pytest.raises(folkmoot.FolkmootError, match="was rolled back"):
                    await anext(watch)
            assert "was rolled back" in str(handle.error)
            with pytest.raises(folkmoot.FolkmootError, match="was rolled back"):
                view.get("mode")
            with pytest.raises(folkmoot.OtherCluster, match="was rolled back"):
                await flags.get("mode")
            async with folkmoot.open(address) as again:
                assert await again.map("flags").get("mode") == "old"
