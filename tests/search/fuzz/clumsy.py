"""A machine of somebody's own, which fails in every way that there is."""

from __future__ import annotations

from typing import Annotated, Any

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.machine import Context, Machine, QueryContext, command, frees_if, query
from tests.support.core.sample_machines import Unsure


class Clumsy(Machine):
    """Keeps a number and some things, and is not careful with either."""

    type_name = "clumsy"

    def __init__(self, config: Any) -> None:
        self.total = 0
        self.things: list[Any] = []
        self.slips: list[str] = []
        """Methods that raise from now on."""

    @command
    def add(self, context: Context, number: Annotated[int | None, Unsure()]) -> int:
        """Go beyond 64 bits, perhaps, which no frame and no snapshot can carry."""
        self.total += number or 0
        return self.total

    @command
    def keep(self, context: Context, thing: Any) -> Any:
        """Keep a thing deeper than it came."""
        self.things.append([[thing]])
        return self.things[-3:]

    @command
    def slip(self, context: Context, method: str) -> None:
        """Fail from now on in one more method."""
        self.slips.append(method)
        context.set_deadline(method, context.time + 20)

    @command
    def raise_late(self, context: Context, key: str) -> None:
        """Refuse, when it is too late to refuse."""
        context.publish(context.session, "late", key)
        raise ConditionFailed(key, self.things[:1])

    @command
    @frees_if(lambda at: 1 / at > 0)
    def pick(self, context: Context, at: int) -> Any:
        """Find what is not there."""
        return self.things[at]

    @query
    def look(self, context: QueryContext, at: int) -> Any:
        """Find what is not there."""
        return self.things[at]

    def on_deadline(self, context: Context, key: str) -> None:
        """Fail, if it is to."""
        self._slip("on_deadline")

    def session_ended(self, context: Context, session: int) -> None:
        """Fail, if it is to."""
        context.publish(session + 1, "ended", session)
        self._slip("session_ended")

    def holds_grant(self, token: int) -> bool:
        """Fail, if it is to."""
        self._slip("holds_grant")
        return token % 2 == 0

    def idle(self) -> bool:
        """Fail, if it is to."""
        self._slip("idle")
        return not (self.total or self.things or self.slips)

    def snapshot(self) -> Any:
        """Return what no snapshot may hold, perhaps."""
        self._slip("snapshot")
        return [self.total, self.things, self.slips]

    def restore(self, data: Any) -> None:
        """Take it."""
        self.total, self.things, self.slips = data

    def _slip(self, method: str) -> None:
        if method in self.slips:
            raise KeyError(method)
