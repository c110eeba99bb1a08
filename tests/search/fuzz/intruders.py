"""Conversations with a cluster whose rules are on: of outsiders, of clients without rights, and of
clients with some, under quotas. They know the names and ids of what they may not touch.

Beside all that must hold in any conversation:

- an outsider hears nothing but that it is refused, and nobody a planted name or value;
- what they may not change stays as it is, the rules among it, and nothing is made elsewhere.
"""

from __future__ import annotations

from random import Random
from typing import Any

from folkmoot.core.protocol.client_frames import FrameType
from tests.search.fuzz.clients import Stranger
from tests.search.fuzz.conversation import Conversation
from tests.search.fuzz.values import REGISTERED
from tests.support.core.scratch import named

PLANTED = "PLANTED"
SOME, NONE, ROOT = "client/some", "client/none", "client/root"
FILLING: dict[str, tuple[str, list[Any]]] = {
    "map": ("set", ["a", PLANTED.encode()]),
    "queue": ("put", [PLANTED.encode()]),
    "topic": ("publish", [PLANTED.encode()]),
    "list": ("insert", [None, [PLANTED.encode()]]),
    "lock": ("acquire", [1, None, 0, PLANTED]),
}
OPEN = [f"{kind.type_name} b" for kind in REGISTERED]
"""What SOME may do anything to."""


class Intruder(Stranger):
    """A stranger that has proved to be somebody, or has not."""

    def heard(self, frame_type: FrameType, fields: list[Any]) -> None:
        assert self.connection.identity or frame_type is FrameType.REFUSED, frame_type.name
        assert PLANTED not in repr(fields), f"{self.connection.identity} has heard {fields}"
        super().heard(frame_type, fields)


class Intrusion(Conversation):
    """One run."""

    identity = ROOT

    def begin(self) -> None:
        super().begin()
        do = self.members.do
        self.members.open(ROOT)
        do([0, "set_rules", [ROOT, "", ["admin"], True]], [0, "enforce_rules", [True]])
        do(*([0, "set_rules", [SOME, name, ["admin"], True]] for name in OPEN))
        do([0, "set_rules", [SOME, "map c", ["read"], True]])
        do([0, "set_quota", [SOME, {"resources": 12, "bytes": 2000, "watches": 3, "rate": 500}]])
        do(*([named(f"{kind} a", kind), *call] for kind, call in FILLING.items()))
        do([named("map c", "map"), "set", ["a", b"public"]], [named(PLANTED, "map"), "clear", []])
        self.guarded = dict(self.twin.directory.resources)
        assert len(self.guarded) == len(FILLING) + 2
        self._before = self._untouchable()

    def stranger(self, node_id: int, rng: Random) -> Stranger:
        one = Intruder(self, node_id, rng)
        one.connection.identity = rng.choice(("", NONE, SOME, SOME))
        one.connection.needs_token = not one.connection.identity
        one.memory.resources |= {at: type(it.machine) for at, it in self.guarded.items()}
        one.memory.numbers.extend([*self.guarded, self.members.session])
        return one

    def _untouchable(self) -> list[Any]:
        found = [self.twin.directory.resources[one] for one in self.guarded]
        # Readers may be among its watchers.
        states = [one.machine.snapshot()[: 1 if one.name == "map c" else None] for one in found]
        return [self.twin.sessions.policy.as_data(), *states]

    def _check_limits(self) -> None:
        super()._check_limits()
        assert self._untouchable() == self._before, "an intruder has changed something"
        for one in self.twin.directory.resources.values():
            assert one.creator == ROOT or (one.creator == SOME and one.name in OPEN), one.name
