"""Servers at an address that a cluster still lists for another member."""

import anyio

from folkmoot.core.config import Member, NodeConfig
from folkmoot.core.replica.membership import lifecycle
from tests.support.nodes import QUICK, has_settled, machines, remove
from tests.support.polling import until
from tests.support.storage.faulty_files import FaultyFiles

__all__ = ["machines"]


async def three_without_the_third(machines):
    nodes = [await machines.start(1)]
    nodes += [await machines.start(number, "m1:2") for number in (2, 3)]
    await until(lambda: has_settled(nodes[0], [1, 2, 3]))
    await machines.stop(3)
    machines.disks[3] = FaultyFiles()
    return nodes[:2]


async def test_join_after_a_disk_loss_logs_no_wrong_address(machines, caplog):
    first, second = await three_without_the_third(machines)
    await machines.start(3, "m1:2")
    await until(lambda: has_settled(first, [1, 2, 4]))
    await until(lambda: 3 not in first.server.peers.links and 3 not in second.server.peers.links)
    assert "address is wrong" not in caplog.text
    assert "closing the link" not in caplog.text


async def test_all_initial_members_report_a_claim_on_one_of_them(machines, monkeypatch):
    monkeypatch.setattr(lifecycle, "CLAIM_S", 1.5)
    old = await three_without_the_third(machines)
    listed = tuple(
        Member(node_id=n - 2, peer_address=f"m{n}:1", client_address=f"m{n}:2") for n in (3, 4, 5)
    )

    async def start(one):
        number = one.node_id + 2
        machines.disks[number] = FaultyFiles()
        config = NodeConfig(node_id=one.node_id, members=listed, raft=QUICK)
        return await machines.tasks.start(machines._run, number, config)

    def waiting(node):
        return node.status()["configuration"]["waiting_for"]

    claimed = await start(listed[0])
    await until(lambda: "1" in waiting(claimed))
    others = [await start(one) for one in listed[1:]]
    await anyio.sleep(3 * QUICK.election_timeout_s)
    cluster = old[0].status()["cluster_id"]
    for node in (claimed, *others):
        assert f"cluster {cluster} still lists it as member 3" in waiting(node)["1"]
        assert "folkmoot member remove 3" in waiting(node)["1"]
    await until(lambda: remove(old, 3))
    await until(lambda: any(one.status()["role"] == "leader" for one in (claimed, *others)))
