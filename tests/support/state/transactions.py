"""Logs and machines for tests of transactions and other large commands."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Self

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.machine import Context, Machine, Registry, command, frees
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import Client, Log


class Stock(Machine):
    """A stock count with watchers. The `how` argument of `change` selects a misbehaviour."""

    type_name = "stock"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        self.pieces = 0
        self.is_draft = False
        self.watchers: dict[int, None] = {}
        self.versions: list[int] = []
        self.notes: dict[str, int] = {}

    @command
    def change(self, context: Context, by: int, how: str = "") -> int:
        if how == "fails when it is tried":
            raise KeyError
        if how == "asks for its version":
            self.versions.append(context.version)
        if how == "refuses with no data":
            raise ConditionFailed("no", {1})
        if how == "tells too early":
            context.publish(context.session, "early")
        if self.pieces + by < 0:
            raise ConditionFailed(f"there are {self.pieces}")
        if not by:
            return self.pieces
        context.accept()
        self.pieces += by
        context.publish(self.watchers, "changed", self.pieces)
        context.set_deadline("later", context.time + 10)
        match how:
            case "fails when it is done":
                raise KeyError
            case "refuses when it is done":
                raise ConditionFailed("too late")
            case "answers what is no data":
                return {1}  # type: ignore[return-value]
            case "has no memory":
                raise MemoryError
        return self.pieces

    @command
    def note(self, context: Context, key: str, number: int) -> None:
        context.accept()
        self.notes[key] = number
        if number < 0 and not self.is_draft:
            raise KeyError

    @command
    @frees
    def take_back(self, context: Context) -> None:
        context.accept()
        self.pieces = 0

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        empty.pieces, empty.is_draft = self.pieces, True
        return all(name != "watch" for name, _ in commands)

    @command
    def watch(self, context: Context) -> None:
        context.accept()
        self.watchers[context.session] = None

    def on_deadline(self, context: Context, key: str) -> None:
        context.publish(self.watchers, "later")

    def snapshot(self) -> Any:
        return [self.pieces, list(self.watchers), self.notes]

    def restore(self, data: Any) -> None:
        self.pieces, watchers, self.notes = data
        self.watchers = dict.fromkeys(watchers)


class Mended(Stock):
    """A fixed `Stock`, whose `change` ignores `how`."""

    can_be_tried = True

    @command
    def change(self, context: Context, by: int, how: str = "") -> int:
        return super().change(context, by)


def together(client: Client, *operations: list[Any]) -> list[Any]:
    """Run a transaction, and return each command's result or its error as [code, message, data].

    The first element belongs to the `together` command that opens the transaction.
    """
    client.low_water = client.sequence
    marker = [0, "together", [len(operations)]]
    (results,) = client.send(marker, *operations)
    errors = {offset: fields for offset, *fields in results.errors or ()}
    answers = [errors.get(at, value) for at, value in enumerate(results.values)]
    assert len(answers) == len(operations) + 1
    return answers


def codes(answers: list[Any]) -> list[Any]:
    return [one[0] if type(one) is list else one for one in answers]


def new_log() -> Log:
    return Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
