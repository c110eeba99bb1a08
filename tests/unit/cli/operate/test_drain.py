"""`folkmoot drain` against replicas in virtual time."""

import anyio
import pytest

from folkmoot.cli.common import members
from folkmoot.cli.common.options import Options
from folkmoot.cli.operate import drain
from folkmoot.core.errors import Unavailable
from folkmoot.server.reports.members import merge
from folkmoot.testing import simulate
from tests.support.core.members import STEP_S
from tests.support.replica.membership import cluster, fill, followers, hang, view


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("fault", "advice"),
    [(None, "it may be stopped"), (hang, "DO NOT stop it"), (fill, "DO NOT stop it")],
)
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("if_safe", [False, True])
def test_only_members_that_store_a_new_entry_count(
    fault, advice, leads, if_safe, monkeypatch, capsys
):
    world = cluster()
    world.run(1)
    stalled, other = followers(world)
    if fault:
        fault(world, stalled)
    assert view(world).health == "healthy", "nothing was written since the fault"

    async def survey(*_):
        answers = [(str(one), world[one].replica.report.status(world.now)) for one in (1, 2, 3)]
        return merge(answers[0][1]["members"], answers)  # also during a leadership transfer

    async def ask_member(member, operation, *arguments, timeout_s):
        replica = world[member.node_id].replica
        part = replica.report if operation == "status" else replica.member_requests
        return getattr(part, operation)(world.now, *arguments)

    async def run_servers():
        while True:
            world.step()
            await anyio.sleep(STEP_S)

    async def story(_):
        async with anyio.create_task_group() as group:
            group.start_soon(run_servers)
            node = world.leader_id if leads else other
            if not if_safe:
                await drain._drain(Options(), node, undo=False)
            elif not fault:
                await drain._drain_if_safe(Options(), node)
            else:
                with pytest.raises(Unavailable, match="must not be stopped"):
                    await drain._drain_if_safe(Options(), node)
            group.cancel_scope.cancel()

    monkeypatch.setattr(members, "survey", survey)
    monkeypatch.setattr(members, "ask_member", ask_member)
    simulate(story, seed=1)
    printed = capsys.readouterr()
    if if_safe and fault:
        assert not any(one.is_drained for one in view(world).members)
        return
    assert advice in printed.out
    assert ("waiting for leadership to move" in printed.err) == leads
