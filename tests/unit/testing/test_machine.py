"""The harness for machines says what is wrong with one."""

import os
import runpy
from collections.abc import Mapping
from random import Random
from typing import Any, ClassVar

import pytest

import folkmoot
import folkmoot.sync
from folkmoot import kit
from folkmoot.core.state.applying.answers import BadAnswer
from folkmoot.testing import MachineHarness, check_machine, simulate
from tests import ROOT
from tests.support.processes import run_python


class Shelf(kit.Machine):
    """Names with their values, each an item of the entry that set it. Correct."""

    type_name = "test.shelf"
    retention = kit.Retention.ENTRIES

    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.values: dict[str, tuple[int, int]] = {}

    @kit.command
    def put(self, context: kit.Context, name: str, value: int) -> int:
        if value < 0:
            raise kit.BadCommand(f"a value of {value}")
        context.accept()
        context.retain()
        if name in self.values:
            context.supersede(self.values[name][1])
        self.values[name] = value, context.index
        return context.index

    @kit.command
    def drop(self, context: kit.Context, name: str) -> bool:
        if name not in self.values:
            return False
        context.accept()
        context.supersede(self.values.pop(name)[1])
        return True

    @kit.query
    def names(self, context: kit.QueryContext) -> list[str]:
        return sorted(self.values)

    def snapshot(self) -> Any:
        return sorted([name, *found] for name, found in self.values.items())

    def restore_item(self, context: Any, name: str, args: list[Any], ordinals: Any) -> None:
        self.values[args[0]] = args[1], context.index


class Leaking(Shelf):
    @kit.command
    def drop(self, context: kit.Context, name: str) -> bool:
        context.accept()
        return self.values.pop(name, None) is not None  # supersede() is missing


class Piling(Shelf):
    @kit.command
    def put(self, context: kit.Context, name: str, value: int) -> int:
        context.accept()
        context.retain()  # the one before lives on
        self.values[name] = value, context.index
        return context.index


class Hasty(Shelf):
    @kit.command
    def put(self, context: kit.Context, name: str, value: int) -> int:
        self.values[name] = value, context.index
        return super().put(context, name, value)


class Forgetful(Shelf):
    def restore_item(self, context: Any, name: str, args: list[Any], ordinals: Any) -> None:
        self.values[args[0]] = 0, context.index


class Chatty(Shelf):
    @kit.command
    def tell(self, context: kit.Context) -> None:
        context.accept()
        for name in self.values:  # in the order of the dict, which a restore does not keep
            context.publish(context.session, "name", name)


class Unordered(Shelf):
    @kit.command
    def all(self, context: kit.Context) -> list[str]:
        return list(set(self.values))


def listing(random: Random, number: int) -> list[tuple[str, list[Any]]]:
    return [*operations(random, number), ("all", [])]


class Curious(Shelf):
    @kit.query
    def names(self, context: kit.QueryContext) -> list[str]:
        self.values["asked"] = 1, 1
        return []


def operations(random: Random, number: int) -> list[tuple[str, list[Any]]]:
    name = random.choice("abc")
    return [("put", [name, random.randrange(-1, 5)]), ("drop", [name])]


def test_a_correct_machine_passes() -> None:
    check_machine(Shelf, operations)
    by_method: Any = [(Shelf.put, ["a", 1])]
    check_machine(Shelf, lambda *_: by_method, steps=10)


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        (Leaking, "nothing depends on it: supersede"),
        (Piling, "nothing depends on it: supersede"),
        (Hasty, r"changes something before context.accept\(\)"),
        (Forgetful, "restored from its items, it is another one"),
    ],
)
def test_a_fault_is_named_with_the_last_steps(kind: type[Shelf], fault: str) -> None:
    with pytest.raises(AssertionError, match=fault) as caught:
        check_machine(kind, operations)
    assert "The last steps under seed 0:" in caught.value.__notes__[0]


def test_an_order_that_a_restore_does_not_keep_is_found() -> None:
    def telling(random: Random, number: int) -> list[tuple[str, list[Any]]]:
        return [*operations(random, number), ("tell", [])]

    with pytest.raises(AssertionError, match="restored, it tells something else"):
        check_machine(Chatty, telling)


class Careless(Shelf):
    """Does what breaks a resource on a server."""

    @kit.command
    def do(self, context: Any, what: str) -> Any:
        context.accept()
        match what:
            case "deadline":
                context.set_deadline("a", context.time + 0.5)
            case "key":
                context.set_deadline(5, 7)
            case "kind":
                context.publish(context.session, 5)
            case "deep":
                return [[[[[[[1]]]]]]]
            case "large":
                return 1 << 70
        return None


@pytest.mark.heavy
@pytest.mark.parametrize("what", ["deadline", "key", "kind", "deep", "large"])
async def test_the_harness_fails_on_mistakes_that_would_break_a_resource(what: str) -> None:
    with pytest.raises((TypeError, folkmoot.UsageError, BadAnswer)):
        MachineHarness(Careless).command(1, Careless.do, what)
    async with folkmoot.open("memory://", machines=[Careless]) as cluster:
        with pytest.raises(folkmoot.ResourceBroken):
            await cluster.resource(Careless, "c").command(Careless.do, what)


@pytest.mark.parametrize(
    ("kind", "event"), [(kit.WaitingMachine, "done"), (kit.HeldMachine, "grant")]
)
def test_a_machine_cannot_publish_an_event_that_its_base_class_reserves(
    kind: Any, event: str
) -> None:
    class Loud(kind):  # type: ignore[misc]
        type_name = "test.loud"

        @kit.command
        def shout(self, context: kit.Context) -> None:
            context.accept()
            self.tell(context, event)

        def state(self) -> Any:
            return None

    with pytest.raises(folkmoot.UsageError, match=f"'{event}'.* that is what Loud says itself"):
        MachineHarness(Loud).command(1, "shout")


@pytest.mark.slow
def test_the_order_of_a_set_shows_in_the_digest() -> None:
    """In another process: the order is the same for all of one."""
    code = (
        "import sys; sys.path.insert(0, '.')\n"
        "from tests.unit.testing.test_machine import *\n"
        "print(check_machine(Shelf, operations), check_machine(Unordered, listing))"
    )
    found = [
        run_python(
            "-c", code, env={**os.environ, "PYTHONHASHSEED": seed}, check=True
        ).stdout.split()
        for seed in ("1", "2")
    ]
    assert found[0][0] == found[1][0]
    assert found[0][1] != found[1][1]


def test_a_query_changes_nothing() -> None:
    with pytest.raises(AssertionError, match=r"query names.* changed the state"):
        MachineHarness(Curious).query(1, Curious.names)


class Remembering(Shelf):
    last = ""

    @kit.command
    def drop(self, context: kit.Context, name: str) -> bool:
        was = super().drop(context, name)
        self.last = name if was else self.last  # and `snapshot` does not have it
        return was

    @kit.query
    def was_last(self, context: kit.QueryContext, name: str) -> bool:
        return name == self.last


class Owning(Remembering):
    def keeps_open(self, context: kit.Context, session: int) -> bool:
        return bool(self.last)


class Telling(Remembering):
    @kit.query
    def which(self, context: kit.QueryContext) -> str:
        return self.last


class Cutting(Shelf):
    def cut_subscriptions(self, context: kit.Context, session: int) -> bool:
        raise ZeroDivisionError


def test_queries_without_arguments_and_cuts_are_tried_unasked() -> None:
    with pytest.raises(AssertionError, match=r"restored, which\(\) answers"):
        check_machine(Telling, operations)
    with pytest.raises(ZeroDivisionError):
        check_machine(Cutting, operations)


@pytest.mark.parametrize(
    "hook", ["owned_by", "watches_of", "has_claim", "holds_grant", "count_claims"]
)
def test_check_machine_compares_hook_results_after_a_restore(hook: str) -> None:
    kind = type("Asked", (Remembering,), {hook: lambda self, *_: bool(self.last)})
    with pytest.raises(AssertionError, match=f"restored, {hook} answers"):
        check_machine(kind, operations)


def test_check_machine_finds_lost_state_that_only_a_query_reveals() -> None:
    def asking(random: Random, number: int) -> list[tuple[str, list[Any]]]:
        return [*operations(random, number), ("was_last", [random.choice("abc")])]

    with pytest.raises(AssertionError, match=r"restored, was_last.* answers False, not True"):
        check_machine(Remembering, asking)
    with pytest.raises(AssertionError, match="restored, keeps_open answers False, not True"):
        check_machine(Owning, operations)


class Overlooking(Shelf):
    def idle(self) -> bool:
        return "a" not in self.values


def test_a_machine_that_would_be_forgotten_with_its_data_is_found() -> None:
    with pytest.raises(AssertionError, match="a server would forget this"):
        check_machine(Overlooking, operations)


def test_a_history_whose_arguments_never_fit_is_no_test() -> None:
    with pytest.raises(AssertionError, match=r"arguments of \['put'\] have never fitted"):
        check_machine(Shelf, lambda *_: [("put", ["a"]), ("drop", ["a"])])


class Numbered(kit.CommandError):
    code = 1001  # type: ignore[assignment]


class Refusing(Shelf):
    @kit.command
    def refuse(self, context: kit.Context) -> None:
        raise Numbered("no")


def test_the_code_of_an_error_is_a_text() -> None:
    with pytest.raises(AssertionError, match="the code of Numbered is no text"):
        MachineHarness(Refusing).command(1, Refusing.refuse)


class Doubling(Shelf):
    type_version = 2
    since = 2

    @kit.command
    def put(self, context: kit.Context, name: str, value: int) -> int:
        value *= 2 if context.version >= self.since else 1
        index = super().put(context, name, value)
        context.restate("put", name, value)
        return index


class RestoringByTheNewRule(Shelf):
    type_version = 2
    is_new = False

    @kit.command
    def put(self, context: kit.Context, name: str, value: int) -> int:
        is_new = context.version >= 2
        index = super().put(context, name, 2 * value if is_new else value)
        self.is_new = is_new
        return index

    def remainder(self) -> Any:
        return self.is_new or None

    def restore_remainder(self, data: Any) -> None:
        self.is_new = bool(data)

    def restore_item(self, context: Any, name: str, args: list[Any], ordinals: Any) -> None:
        self.values[args[0]] = args[1] * (2 if self.is_new else 1), context.index


class DoublingTooEarly(Doubling):
    since = 1


class CountingTooEarly(Doubling):
    @property
    def stored_bytes(self) -> int:
        return len(self.values)


class ReshapedTooEarly(Doubling):
    def snapshot(self) -> Any:
        return [super().snapshot()]


@pytest.mark.heavy
def test_a_new_version_does_what_the_old_one_did_until_it_is_in_force() -> None:
    check_machine(Doubling, operations, previous=Shelf)
    for kind in DoublingTooEarly, CountingTooEarly, ReshapedTooEarly:
        with pytest.raises(AssertionError, match="as the new version, it"):
            check_machine(kind, operations, previous=Shelf)


def test_items_of_the_old_version_are_restored_under_the_new_one() -> None:
    with pytest.raises(AssertionError, match="it is another one") as caught:
        check_machine(RestoringByTheNewRule, operations, previous=Shelf)
    assert "version 2 is in force" in caught.value.__notes__[0]


def test_a_machine_of_ones_own_can_be_simulated() -> None:
    async def main(_: object) -> Any:
        async with folkmoot.open() as cluster:
            return await cluster.resource(Shelf, "s").command(Shelf.put, "a", 1)

    assert simulate(main, machines=[Shelf]) > 0


@pytest.mark.folkmoot(seeds=1, machines=[Shelf])
async def test_the_marker_registers_a_custom_machine(folkmoot_simulation: object) -> None:
    async with folkmoot.open() as cluster:
        assert await cluster.resource(Shelf, "s").command(Shelf.put, "a", 1)


def test_a_proxy_needs_a_resource() -> None:
    resource: Any = Shelf
    with pytest.raises(folkmoot.UsageError, match=r"needs a resource.*cluster\.resource"):
        kit.Proxy(resource)


class Sized(Shelf):
    configuration: ClassVar[Mapping[str, Any]] = {"size": int}

    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.size = config["size"]


async def test_a_setting_that_was_left_out_is_named() -> None:
    async with folkmoot.open("memory://", machines=[Sized]) as cluster:
        with pytest.raises(folkmoot.BadCommand, match="these settings were not given: size"):
            await cluster.resource(Sized, "s").command(Sized.put, "a", 1)


def test_the_example_keeps_the_contract() -> None:
    bucket = runpy.run_path(str(ROOT / "examples/own_machine.py"))
    config = {"per_second": 100, "burst": 3}
    check_machine(
        bucket["TokenBucket"], lambda random, _: [("take", [random.randrange(5)])], config
    )
