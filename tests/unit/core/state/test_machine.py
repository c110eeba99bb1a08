"""What the machine contract checks before any machine runs."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from functools import wraps
from typing import Annotated, Any, cast

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import BadCommand, CommandError, ConfigError, UsageError
from folkmoot.core.state.contract.hooks import shadowed_hooks
from folkmoot.core.state.contract.signature import Between, Operation, Size, rule_of
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    Registry,
    RestoreContext,
    Retention,
    command,
    frees_if,
    is_built_in,
    query,
)
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.sample_machines import Unsure
from tests.support.core.scratch import Log


class Base(Machine):
    type_name = "base"

    @command
    def typed(self, context: Context, text: str, number: int | None, rest: list[int]) -> None: ...

    @command
    def optional(self, context: Context, value: Any, flag: bool = False) -> None: ...

    @query
    def read(self, context: QueryContext) -> int:
        return 0

    def snapshot(self) -> Any:
        return None

    def restore(self, data: Any) -> None: ...


class Derived(Base):
    type_name = "derived"

    @command
    def more(self, context: Context) -> None: ...


def test_commands_and_queries_are_found_and_inherited() -> None:
    assert sorted(Base.commands) == ["optional", "typed"]
    assert sorted(Derived.commands) == ["more", "optional", "typed"]
    assert sorted(Derived.queries) == ["read"]
    assert "more" not in Base.commands


@pytest.mark.parametrize(
    ("name", "args"),
    [
        ("typed", ["x", 1, []]),
        ("typed", ["x", None, [1]]),
        ("optional", [object()]),
        ("optional", [None, True]),
    ],
)
def test_arguments_that_fit_are_taken_again_and_again(name: str, args: list[Any]) -> None:
    for _ in range(3):
        Base.commands[name].check(args)


@pytest.mark.parametrize(
    ("name", "args", "text"),
    [
        ("typed", ["x", 1], "typed takes 3 arguments (text, number, rest), got 2"),
        ("typed", ["x", 1, [], 4], "typed takes 3 arguments (text, number, rest), got 4"),
        ("typed", [b"x", 1, []], "typed: text is bytes, not str"),
        ("typed", ["x", True, []], "typed: number is bool, not NoneType or int"),
        ("typed", ["x", 1.0, []], "typed: number is float, not NoneType or int"),
        ("typed", ["x", 1, {}], "typed: rest is dict, not list"),
        ("optional", [], "optional takes 1 to 2 arguments (value, flag), got 0"),
        ("optional", [1, 0], "optional: flag is int, not bool"),
    ],
)
def test_arguments_that_do_not_fit_are_refused_again_and_again(
    name: str, args: list[Any], text: str
) -> None:
    for _ in range(3):
        with pytest.raises(BadCommand) as error:
            Base.commands[name].check(args)
        assert str(error.value) == text


@pytest.mark.parametrize(
    "values", [[], ["ab"] * 3, ["ab", "abcd"], ["ab", 1], [2, 3], [2, 9], [None]]
)
@pytest.mark.parametrize(
    "element", [Any, str, int | None, Annotated[str, Size(12)], Annotated[int, Between(1, 5)]]
)
def test_elements_are_checked_together_as_one_by_one(element: Any, values: list[Any]) -> None:
    rule = rule_of(element).under(LimitsConfig())
    first = next(filter(None, map(rule.fault, values)), None)
    assert rule.fault_among(values) == first
    found = rule_of(list[element]).under(LimitsConfig()).fault(values)
    assert found == (first and f"has an element that {first}")


def test_a_bound_holds_for_the_members_of_a_union_that_it_is_for() -> None:
    """Reproduces a server that a None stopped, as it was compared with a number."""
    rule = rule_of(Annotated[int | str | None, Between(0, 9), Size(3)]).under(LimitsConfig())
    assert [rule.fault(value) for value in (None, 9, "abc")] == [None] * 3
    assert [bool(rule.fault(value)) for value in (10, "abcd", b"a")] == [True] * 3
    assert rule_of(Annotated[bool, Between(0, 0)]).under(LimitsConfig()).fault(True)
    for annotation in (Annotated[str, Between(0, 9)], Annotated[None, Size(1)]):
        with pytest.raises(UsageError, match="does not apply to these types"):
            rule_of(annotation)


def test_an_exception_in_a_bound_or_freeing_condition_refuses_the_command() -> None:
    """Reproduces a server that stopped: both are called before a command is in the log."""

    class Doubtful(Base):
        @command
        @frees_if(lambda number, *rest: 1 / (number - 1) > 0)
        def doubt(self, context: Context, number: Annotated[int | None, Unsure()]) -> None: ...

    doubt = Doubtful.commands["doubt"]
    for _ in range(2):
        doubt.check([1])
        doubt.check([None])
        with pytest.raises(BadCommand, match="doubt: a bound has raised division by zero"):
            doubt.check([0])
        with pytest.raises(BadCommand, match="doubt: a bound has raised"):
            doubt.check([7])
    assert [doubt.is_freeing([number]) for number in (2, 1, 0, None)] == [True, False, False, False]


def test_a_default_that_could_change_is_refused() -> None:
    """Reproduces members that differed: a list lives as long as the process, on each its own."""

    def put(self: Any, context: Any, key: str, tags: list = []) -> None: ...  # type: ignore[type-arg]  # noqa: B006

    with pytest.raises(UsageError, match="the default of tags is a list"):
        type("Wrong", (Base,), {"put": command(put)})


def test_remembered_signatures_are_bounded() -> None:
    class Any64(Base):
        @command
        def many(
            self, context: Context, a: Any = 0, b: Any = 0, c: Any = 0, d: Any = 0
        ) -> None: ...

    operation = Any64.commands["many"]
    values = [1, "x", b"x", 1.0, None]
    for a in values:
        for b in values:
            for c in values:
                operation.check([a, b, c])
    assert len(operation.fitting) == 64


def test_an_operation_takes_plain_positional_arguments_only() -> None:
    def variable(self: Any, context: Any, *rest: Any) -> None: ...
    def keyword(self: Any, context: Any, *, key: int) -> None: ...
    def untyped(self: Any, context: Any, key) -> None: ...  # type: ignore[no-untyped-def]
    def exotic(self: Any, context: Any, key: set[int]) -> None: ...
    def bare() -> None: ...

    for function in (variable, keyword, untyped, exotic, bare):
        with pytest.raises(UsageError):
            type("Wrong", (Base,), {function.__name__: command(function)})


def test_a_machine_takes_no_configuration_unless_it_says_so() -> None:
    Base({})
    with pytest.raises(ConfigError, match="a base has no setting 'size'; it has none"):
        Base({"size": 1})


def test_unrelated_members_are_not_taken_for_hooks() -> None:
    """Reproduces machines of 0.1.0 that broke when their log was applied, or lost its writes."""

    def init(self: Any, config: Mapping[str, Any]) -> None:
        self.stored_bytes = 0

    def init_by_variable(self: Any, config: Mapping[str, Any]) -> None:
        self.owned_by = config

    def draft(self: Any, context: Context) -> None: ...

    for members, name in (
        ({"__init__": init}, "stored_bytes"),
        ({"_reset": init_by_variable}, "owned_by"),
        ({"draft": command(draft)}, "draft"),
        ({"__init__": wraps(init)(lambda *args: None)}, "stored_bytes"),
        ({"stays_until": lambda self: 0}, "stays_until"),
    ):
        old = type("Child", (type("Old", (Base,), members),), {})
        Registry.of([old])
        assert list(old.folkmoot_shadowed) == [name]

    drafting = type("Drafting", (Base,), {"draft": lambda self, empty, commands: True})
    for name in ("restore", "draft"):
        with pytest.raises(UsageError, match=f"Old.{name} hides a hook"):
            Registry.of([type("Old", (drafting,), {name: command(draft)})])

    def harmless(self: Any, config: Any) -> None:
        self.stored_bytes = self.remainder = config.draft = 0

    kind: Any = type(
        "Old", (Base,), {"__init__": harmless, "stored_bytes": 0, "actions": ("a", "b")}
    )
    Registry.of([kind])
    assert not kind.folkmoot_shadowed
    assert kind.actions == ("a", "b")


def test_entries_of_0_1_0_are_exempt_from_later_checks_on_machines() -> None:
    class Old(Machine):
        type_name = "old"
        retention = Retention.ENTRIES

        @command
        def fill(self, context: Context) -> None:
            context.retain(70_000)
            context.publish(context.session, StrEnum("Kind", "filled").filled)  # type: ignore[attr-defined]

        def snapshot(self) -> Any: ...
        def restore_item(self, *args: Any) -> None: ...

    for is_first_release in (True, False):
        log = Log(registry=Registry.of([Old]))
        log.mux._frame.context.is_first_release = is_first_release
        client = log.client()
        with suppress(CommandError):
            client.do(client.open("o", "old"), "fill")
        assert bool(log.faults) is not is_first_release


def test_the_registry_names_what_is_wrong_with_a_class() -> None:
    class Nameless(Base):
        type_name = ""

    class Twin(Base):
        pass

    class Forgetful(Machine):
        type_name = "forgetful"

        def __init__(self, config: Mapping[str, Any]) -> None: ...
        def snapshot(self) -> Any: ...

    class Early(Base):
        type_version = 0

    class Textual(Base):
        type_version = "2"  # type: ignore[assignment]

    called = ["session_ended", "on_deadline", "cut_subscriptions", "holds_grant", "idle", "trim"]
    for method in called:
        with pytest.raises(UsageError, match=f"Silent.{method} hides a hook"):
            Registry.of([type("Silent", (Base,), {method: None})])

    for kinds, text in (
        ([Nameless], "Nameless has no type_name"),
        ([Early], "Early.type_version is 0: it must be an int of at least 1"),
        ([Textual], "Textual.type_version is '2'"),
        ([Base, Twin], "Twin and Base are both 'base'"),
        ([Forgetful], r"Forgetful \(retention STATE\) does not define restore\(\)"),
    ):
        with pytest.raises(UsageError, match=text):
            Registry.of(kinds)
    assert Registry.of([Base, Derived]).machines == {"base": Base, "derived": Derived}


def test_a_plain_machine_holds_nothing_and_is_never_idle() -> None:
    machine = Base({})
    assert not machine.holds_grant(1)
    assert not machine.idle()
    assert not machine.cut_subscriptions(cast("Context", None), 1)


class Owner(Machine):
    """What a machine of ENTRIES needs, and no more."""

    type_name = "owner"
    retention = Retention.ENTRIES

    def snapshot(self) -> Any: ...

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None: ...


def test_a_machine_has_a_record_unless_all_of_it_is_owed_to_entries() -> None:
    class Both(Owner):
        def remainder(self) -> Any: ...
        def restore_remainder(self, data: Any) -> None: ...

    Registry.of([Owner])
    assert (Base.has_record, Owner.has_record, Both.has_record) == (True, False, True)


def method(*_: Any) -> None: ...


@pytest.mark.parametrize(
    ("base", "members", "text"),
    [
        (Owner, {"retention": "entries"}, "retention is 'entries'; use Retention.STATE"),
        (Owner, {"retention": Retention.STATE}, r"\(retention STATE\) does not define restore\(\)"),
        (Base, {"retention": Retention.ENTRIES}, r"does not define restore_item\(\)"),
        (Owner, {"restore": method}, r"defines restore\(\), which is never called with that"),
        (Base, {"restore_item": method}, r"defines restore_item\(\), which is never called"),
        (Base, {"trim": method}, r"defines trim\(\), which is never called"),
        (Base, {"remainder": method}, r"defines remainder\(\), which is never called"),
        (Owner, {"remainder": method}, r"one of remainder\(\) and restore_remainder\(\)"),
        (Owner, {"restore_remainder": method}, r"one of remainder\(\) and restore_remainder\(\)"),
    ],
)
def test_the_registry_refuses_what_does_not_fit_the_retention(
    base: type[Machine], members: dict[str, Any], text: str
) -> None:
    with pytest.raises(UsageError, match=text):
        Registry.of([type("Wrong", (base,), {"type_name": "wrong", **members})])


def test_built_in_machines_pass_the_checks_that_their_definition_skips():
    kinds = [Machine]
    for kind in kinds:
        kinds += filter(is_built_in, kind.__subclasses__())
    assert set(BUILTIN_MACHINES) < set(kinds)
    for kind in kinds:
        assert {type(one) for one in (kind.commands | kind.queries).values()} <= {Operation}
        assert shadowed_hooks(kind, Machine) == kind.folkmoot_shadowed == {}
        assert all(kind.folkmoot_shapes[name] == one.shape() for name, one in kind.commands.items())


@pytest.mark.parametrize("base", BUILTIN_MACHINES)
def test_a_subclass_of_a_built_in_machine_is_checked_when_it_is_defined(base):
    with pytest.raises(UsageError, match="missing annotations"):

        class Unannotated(base):
            @command
            def extra(self, context, amount): ...

    class Extended(base):
        count_claims = 0

    assert "count_claims" in Extended.folkmoot_shadowed
    assert Extended.commands == base.commands
