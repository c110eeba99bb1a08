"""A command whose fence names several grants runs only while all of them are held."""

import pytest

from folkmoot.core.protocol.joint_fence import JOINT_FENCE_LEVEL
from tests.support.core.scratch import named
from tests.support.state.access import DENIED, World, code
from tests.support.state.leases import new_log

TOTAL = named("total")


def hold_two_locks(client):
    """Return the [resource ID, token] of each grant."""
    return [client.do(named(name, "lock"), "acquire", 1, 0)[:2] for name in "ab"]


@pytest.mark.parametrize("ended", [0, 1])
def test_a_write_is_fenced_once_any_of_its_grants_has_ended(ended):
    log = new_log(JOINT_FENCE_LEVEL)
    client = log.client()
    grants = hold_two_locks(client)
    fence = grants[0] + grants[1]
    client.do(TOTAL, "add", 1, fence=fence)
    lock, token = grants[ended]
    client.do(lock, "release", token)
    error, message, _ = client.do(TOTAL, "add", 10, fence=fence)
    assert error == "fenced"
    assert f"token {token} of resource {lock} has ended" in message
    assert log.query(TOTAL, "get") == 1


def test_a_joint_fence_is_refused_while_an_older_member_holds_back_its_level():
    log = new_log(JOINT_FENCE_LEVEL - 1)
    client = log.client()
    first, second = hold_two_locks(client)
    client.do(TOTAL, "add", 1, fence=first)
    error, message, _ = client.do(TOTAL, "add", 10, fence=first + second)
    assert error == "bad_command"
    assert f"needs feature level {JOINT_FENCE_LEVEL}, but member 2 runs an older" in message
    assert log.query(TOTAL, "get") == 1


@pytest.mark.parametrize(("readable", "hidden"), ["ab", "ba"])
def test_a_joint_fence_needs_the_right_to_read_each_of_its_locks(readable, hidden):
    world = World(total="write", **{readable: "read"})
    world.mux.levels = world.registry.levels
    first, second = hold_two_locks(world.root)
    ann = world.as_()
    assert code(ann.do(TOTAL, "add", 10, fence=first + second)) == DENIED
    world.rule(hidden, "read")
    ann.do(TOTAL, "add", 1, fence=first + second)
    assert world.ask(TOTAL, "get") == 1
