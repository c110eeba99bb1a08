"""What a server refuses before it is in the log, and that apply refuses it with the same words."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import BadCommand
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.replica.serving.admission import admitted, doubts
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.resources.resource_types import CONFIG_BYTES_MAX
from folkmoot.core.types import NodeId
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import Client, Log, older_member
from tests.support.replica.membership import configuration, of_three

LIMITS = LimitsConfig(key_bytes_max=10, value_bytes_max=100, name_bytes_max=20)
MAP, LOCK = ["m", "map", 1, {}], ["l", "lock", 1, {}]
WRONG: list[tuple[list[Any], str]] = [
    ([MAP, "set", ["k" * 11, b""]], "set: key has 11 bytes: 0 to 10 are allowed (key_bytes_max)"),
    ([MAP, "set", ["é" * 6, b""]], "set: key has 12 bytes"),
    ([MAP, "set", ["k", b"x" * 101]], "set: value has 101 bytes"),
    ([MAP, "set", ["k", b"", 1 << 63]], f"set: ttl is {1 << 63}: it must lie between {-2 - 2**50}"),
    ([MAP, "set_many", [{"k": b"", b"k": b""}]], "set_many: values has an element that is bytes"),
    ([MAP, "set_many", [{"k": b"x" * 101}]], "set_many: values has an element that has 101 bytes"),
    ([MAP, "subscribe", ["key", "k" * 11]], "subscribe: text has 11 bytes"),
    ([MAP, "get", ["k"]], "'get' of map 'm'"),
    ([LOCK, "acquire", [1, (1 << 64) - 1]], f"acquire: timeout_ms is {(1 << 64) - 1}"),
    ([LOCK, "acquire", [0, None]], "acquire: request is 0"),
    ([["t", "topic", 1, {}], "publish", [b"x" * 101]], "publish: message has 101 bytes"),
    ([["e", "election", 1, {}], "campaign", [1, b"x" * 101, 0, None]], "campaign: value has 101"),
    ([["x" * 21, "map", 1, {}], "clear", []], "the name 'xxxxxxxxxxxxxxxxxxxxx' has 21 bytes"),
    ([["", "map", 1, {}], "clear", []], "the name '' has 0 bytes: 1 to 20"),
    ([["m", "mop", 1, {}], "clear", []], "no resource type 'mop' is registered"),
    ([["m", "map", 2, {}], "clear", []], "version 2 of resource type 'map'"),
    ([0, "open", ["m", "mop", 1, {}]], "no resource type 'mop' is registered"),
    ([["m", "map", 1, {"a": 1, b"b": 2}], "clear", []], "configuration of 'm': all keys must be"),
    ([["m", "map", 1, {"a": [{b"b": 2}]}], "clear", []], "configuration of 'm': all keys must be"),
    ([["m", "map", 1, {"a": "x" * CONFIG_BYTES_MAX}], "clear", []], "configuration of 'm': 4"),
    ([0, "open", ["m", "map", "1", {}]], "open: version is str, not int"),
]


def world() -> tuple[Log, Client]:
    log = Log(LIMITS, Registry.of(BUILTIN_MACHINES))
    return log, log.client()


@pytest.mark.parametrize(("operation", "why"), WRONG, ids=[why[:40] for _, why in WRONG])
def test_a_command_that_can_never_be_right_is_a_marker_in_the_log(
    operation: list[Any], why: str
) -> None:
    """Those beside it are applied."""
    log, client = world()
    good = [["n", "counter", 1, {}], "add", [1]]
    group = client.group(good, operation, good)
    group.decoded = [good, operation, good]
    found = admitted(group, log.mux, MemberTypes(), older_member)
    assert [one[1] for one in found.decoded] == ["add", "refuse", "add"]
    assert len(found.payload) < 500
    (results,) = log.batch(found).results
    assert [value and value[1][0] for value in results.values] == [1, None, 2]
    assert results.errors is not None
    (error,) = results.errors
    assert (error[0], error[1], error[2][: len(why)]) == (1, "bad_command", why)
    assert log.query(0, "count") == 1


@pytest.mark.parametrize("by_name", [True, False])
def test_a_configuration_that_the_machine_refuses_creates_nothing(by_name: bool) -> None:
    """The refusal is in the log, so that no constructor is asked again when it is replayed."""
    log, client = world()
    reference: list[Any] = ["x", "counter", 1, {"bad": 1}]
    operation = [reference, "add", [1]] if by_name else [0, "open", reference]
    group = client.group(operation)
    group.decoded = [operation]
    found = admitted(group, log.mux, MemberTypes(), older_member)
    (results,) = log.batch(found).results
    text = "configuration of a counter: a counter has no setting 'bad'; it has "
    assert results.errors is not None
    assert results.errors[0][:2] == [0, "bad_command"]
    assert results.errors[0][2].startswith(text)
    assert log.query(0, "count") == 0


@pytest.mark.parametrize("given", [{}, {"low": 1}])
def test_a_configuration_is_judged_also_where_the_first_one_holds(given: dict[str, Any]) -> None:
    """The resource may be deleted before the command is applied, which then makes another one."""
    log, client = world()
    client.do(["x", "counter", 1, given], "add", 1)
    wrong: list[Any] = [["x", "counter", 1, {"bad": 1}], "add", [1]]
    assert list(doubts([wrong], log.mux, MemberTypes())) == [0]
    same: list[Any] = [["x", "counter", 1, {"low": True}], "add", [1]]
    assert list(doubts([same], log.mux, MemberTypes())) == [0], "1 == True, and is another thing"
    usual: list[Any] = [["x", "counter", 1, given], "add", [1]]
    assert doubts([usual], log.mux, MemberTypes()) == {}


def test_a_resource_that_does_not_exist_yet_cannot_be_commanded() -> None:
    """Else a client that guesses its id puts what nobody has judged into the log, behind the entry
    that makes it, where apply trusts it: it would stop all servers.
    """
    log, client = world()
    guessed = log.mux.index + 1
    found = client.send([MAP, "clear", []], [guessed, "nonsense", []])
    assert found[0].errors == [
        [1, "bad_command", f"there is no resource {guessed} yet: open it by name", None]
    ]
    assert client.do(guessed, "clear") is not None


def test_text_is_measured_in_bytes_also_when_such_a_call_was_right_before() -> None:
    """Arguments of types that have fitted once are only looked at for their length."""
    log, client = world()
    client.do(MAP, "set", "a", b"")
    for key, size_bytes in (("é" * 9, 18), ("\N{GRINNING FACE}" * 3, 12), ("k" * 11, 11)):
        assert f"set: key has {size_bytes} bytes" in client.do(MAP, "set", key, b"")[1]
    assert client.do(MAP, "set", "é" * 5, b"")[1] == log.mux.index


@pytest.mark.parametrize("count", [1, 9])
@pytest.mark.parametrize("wrong", [[0, 5], [1, 1 << 63]], ids=["too small", "too large"])
def test_a_number_is_compared_also_when_such_a_call_was_right_before(
    wrong: list[Any], count: int
) -> None:
    """Also among many that are alike: what passes here is applied on all servers, unlooked at."""
    log, client = world()
    lock = client.open("l", "lock")
    operations = [[lock, "acquire", [1, 5]]] * count
    assert not doubts(operations, log.mux, MemberTypes())
    operations[-1] = [lock, "acquire", wrong]
    assert [*doubts(operations, log.mux, MemberTypes())] == [count - 1]


@pytest.mark.parametrize(
    ("right", "wrong"),
    [(["add", [1]], ["add", ["1"]]), (["set_many", [{"k": b""}]], ["set_many", [{"k": 1}]])],
    ids=["a type", "an element's type"],
)
def test_a_logged_call_with_invalid_arguments_faults_even_after_valid_ones(
    right: list[Any], wrong: list[Any]
) -> None:
    """It is in the log, so the others' machines have taken it."""
    log, client = world()
    resource = client.open("r", "counter" if right[0] == "add" else "map")
    client.is_taken_elsewhere = True
    client.do(resource, right[0], *right[1])
    client.do(resource, right[0], *right[1])
    with pytest.raises(MachineFault):
        log.batch(client.group([resource, *wrong]))


def test_a_marker_is_small_however_long_the_reason_is() -> None:
    log, client = world()
    operation: list[Any] = [["n", "counter", 1, {"x" * 3000: 1}], "add", [1]]
    group = client.group(operation)
    group.decoded = [operation]
    assert len(admitted(group, log.mux, MemberTypes(), older_member).payload) < 500


def test_a_frame_in_which_all_is_right_is_taken_as_it_came() -> None:
    log, client = world()
    operations: list[Any] = [[MAP, "set", ["k" * 10, b"x" * 100]], [1, "what", [1]]]
    group = client.group(*operations)
    group.decoded = operations
    assert admitted(group, log.mux, MemberTypes(), older_member) is group, (
        "apply says that there is no 1"
    )


def test_a_new_resource_must_be_of_a_type_that_all_members_know() -> None:
    log, client = world()
    client.do(MAP, "clear")
    members = of_three(log)
    new: list[Any] = [["n", "map", 1, {}], "clear", []]
    operations = [new, [MAP, "clear", []], [0, "open", ["n", "map", 1, {}]]]
    assert doubts(operations, log.mux, members) == {}, "nobody was heard, and it is in force"
    members.on_received(NodeId(2), {"map": 1, "lock": 2})
    members.on_received(NodeId(3), {"lock": 1})
    found = doubts(operations, log.mux, members)
    assert sorted(found) == [0, 2], "what exists may be used"
    assert str(found[0]).startswith("member 3 does not know version 1 of resource type 'map'")
    members.left(NodeId(3))
    assert doubts(operations, log.mux, members) == {}, "it was started so for a moment"


def test_a_member_whose_removal_is_rolled_back_is_known_as_before() -> None:
    """Reproduces a version that never came into force: the link stayed, so no WELCOME came."""
    members = MemberTypes()
    alone, both = configuration(1), configuration(2)
    members.follow(NodeId(1), both, both)
    members.on_received(NodeId(2), {"map": 2})
    members.follow(NodeId(1), alone, both)
    with pytest.raises(BadCommand, match="member 2 does not know version 3"):
        members.check("map", 3)
    members.follow(NodeId(1), alone, alone)
    members.check("map", 3)
    members.follow(NodeId(1), both, both)
    assert members.known_by_all({"map": 3}) == {"map": 2}


def test_limits_are_those_of_the_cluster_for_what_is_restored_too() -> None:
    log, client = world()
    client.do(MAP, "set", "k", b"")
    log.restart()
    assert "key has 11 bytes" in client.do(MAP, "set", "k" * 11, b"")[1]
    assert client.do(MAP, "set", "k" * 10, b"")[1] == log.mux.index


@pytest.mark.parametrize(
    "wrong",
    [
        ["set", ["k" * 11, b"v"]],
        ["set", ["k", b"x" * 101]],
        ["set", ["k", "v"]],
        ["set", ["k"]],
        ["set", ["k", b"v", -(1 << 51)]],
        ["sot", ["k", b"v"]],
    ],
)
@pytest.mark.parametrize("at", [0, 3, 7])
def test_one_wrong_command_is_found_among_many_that_are_alike(wrong: list[Any], at: int) -> None:
    log, client = world()
    client.send([MAP, "set", ["k", b"v"]])
    (number,) = log.mux.directory.resources
    operations: list[Any] = [[number, "set", [f"k{key}", b"v"]] for key in range(8)]
    members = MemberTypes()
    for _ in range(2):  # the second time, the signature is known
        assert doubts(operations, log.mux, members) == {}
    operations[at] = [number, *wrong]
    found = doubts(operations, log.mux, members)
    assert list(found) == [at]
    assert found[at] is not None
