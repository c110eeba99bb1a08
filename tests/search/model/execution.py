"""A single run of the model, step by step. It shares none of the explorer's caches."""

from __future__ import annotations

from collections.abc import Sequence

from tests.search.model.properties import History, Violation
from tests.search.model.scopes import SERVERS, Action, Scope
from tests.search.model.server import Output, Server, Step


class ImpossibleStep(Exception):
    """A trace has a step that cannot follow the steps before it."""


def take(server: Server, step: Step) -> Output:
    """Take a step. Nothing in the model is invalid input, so any exception is a Violation."""
    try:
        return server.take(step)
    except Exception as error:
        raise Violation("internal consistency", f"server {step.server} raised {error!r}") from error


class Execution:
    """Three servers, starting in the scope's initial state."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.servers = {node_id: Server(node_id, scope) for node_id in SERVERS}
        self.history = History()
        self._deliveries: list[Step] = []
        self._budgets = dict(scope.budgets)
        if scope.starts_led:
            self._elect_first_server()

    def _elect_first_server(self) -> None:
        self.take(Step(1, Action.TIME_OUT))
        while due := [one for one in self.steps() if one.action is Action.SYNC] or self._deliveries:
            self.take(due.pop(0))

    def steps(self) -> list[Step]:
        """Return the steps that are possible now. A message can be received any number of times."""
        own = [step for server in self.servers.values() for step in server.own_steps(self.scope)]
        return [*filter(self._is_within_bounds, own + self._deliveries)]

    def _is_within_bounds(self, step: Step) -> bool:
        if step.action is Action.READ:
            return step.argument == len(self.history.read_floors)
        return self._budgets.get(step.action) != 0

    def take(self, step: Step) -> None:
        """Take a step, and check the properties. Raises Violation."""
        if step.action in self._budgets:
            self._budgets[step.action] -= 1
        if step.action is Action.READ:
            self.history = self.history.with_read()
        output = take(self.servers[step.server], step)
        self._deliveries += [one for one in output.deliveries if one not in self._deliveries]
        views = {node_id: server.view() for node_id, server in self.servers.items()}
        self.history = self.history.after(views, output.reads)


def replay(scope: Scope, trace: Sequence[str]) -> Violation | None:
    """Take the steps with these texts, and return the first violation. Raises ImpossibleStep."""
    execution = Execution(scope)
    for number, line in enumerate(trace, 1):
        step = next((one for one in execution.steps() if str(one) == line), None)
        if step is None:
            raise ImpossibleStep(f"step {number} is not possible with this code: {line}")
        try:
            execution.take(step)
        except Violation as violation:
            return violation
    return None


def shorten(scope: Scope, trace: list[str], name: str) -> list[str]:
    """Remove, from the end backwards, each step that is not needed to violate property `name`."""

    def violates(steps: list[str]) -> bool:
        try:
            violation = replay(scope, steps)
        except ImpossibleStep:
            return False
        return violation is not None and violation.name == name

    assert violates(trace), f"the search found a violation of {name} that does not replay: {trace}"
    for position in reversed(range(len(trace))):
        if violates(shorter := trace[:position] + trace[position + 1 :]):
            trace = shorter
    return trace
