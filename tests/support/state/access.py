"""Replicated state with access rules and quotas."""

from __future__ import annotations

from typing import Any

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import CommandError
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import Client, Log, Scratch
from tests.support.state.transactions import Stock

REGISTRY = Registry.of([*BUILTIN_MACHINES, Scratch, Stock])
ANN, DENIED, OVER = "client/ann", "permission_denied", "limit_exceeded"


class World(Log):
    """A log with access rules enforced, and an administrator's session in `root`."""

    def __init__(self, **rules: str) -> None:
        """`rules` maps resource names to the action that `ANN` is allowed on each."""
        super().__init__(LimitsConfig(), REGISTRY)
        self.root = self.as_("client/root")
        self.rule("", "admin", who="client/root")
        assert self.root.do(0, "enforce_rules", True) is None
        for name, action in rules.items():
            self.rule(name, action)

    def as_(self, identity: str = ANN) -> Client:
        return self.client(identity=identity)

    def rule(self, name: str, action: str, allows: bool | None = True, who: str = ANN) -> None:
        assert type(self.root.do(0, "set_rules", who, name, [action], allows)) is int

    def quota(self, who: str = ANN, **amounts: int) -> None:
        self.rule("", "write", who="client/*")
        assert self.root.do(0, "set_quota", who, amounts) is None

    def ask(self, reference: Any, name: str, *args: Any, who: str = ANN) -> Any:
        try:
            return self.mux.query(0, [reference, name, list(args)], who)
        except CommandError as error:
            return [error.code, str(error)]

    def agree(self) -> None:
        assert self.replay().digest() == self.mux.digest()
        self.restart()


def code(answer: Any) -> Any:
    return answer[0] if type(answer) is list and answer else None
