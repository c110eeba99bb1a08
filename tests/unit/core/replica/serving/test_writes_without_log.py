"""The commands that a sole server refuses once it has lost its log."""

import pytest

from folkmoot.core.protocol.client_frames import FrameType, encode_commands
from tests.search.fuzz.intruders import ROOT
from tests.support.replica.access import Caller, cluster

SET = "set", ["k", b"v"]


def a_map(name):
    return [name, "map", 1, {}]


class Resender(Caller):
    def send_all(self, *operations):
        """Resend deferred commands, as a client does. Return each one's error code or value."""
        first, results = self.sequence + 1, {}
        for _ in range(100):
            if unsent := [*operations[self.sequence + 1 - first :]]:
                body = encode_commands(self.session_id, self.sequence + 1, first - 1, 0, unsent)
                self.sequence += len(unsent)
                self.say((FrameType.COMMANDS, 0, body))
            self.world.members.run(0.1)
            for kind, fields in self.answers:
                if kind is FrameType.RESULTS and fields[0] >= first:
                    results |= enumerate(fields[2], fields[0])
                    results |= {fields[0] + one[0]: one[1] for one in fields[3] or ()}
            if len(results) == len(operations):
                return [results[one] for one in sorted(results)]
        raise AssertionError(f"only {results} were answered")

    def errors(self, *operations):
        return [one for one in self.send_all(*operations) if isinstance(one, str)]


@pytest.mark.parametrize(
    ("operation", "is_refused"),
    [
        ([a_map("map c"), *SET], True),
        ([a_map("new"), *SET], True),
        ([0, "open", a_map("new")], True),
        ([0, "delete", [10**6]], True),
        ([0, "open", a_map("map c")], False),
        ([["ids", "id_generator", 1, {}], "add", [1]], True),
        ([["ids", "id_generator", 1, {}], "add", [0]], False),
    ],
)
def test_a_sole_server_without_its_log_refuses_only_writes(operation, is_refused):
    caller = Resender(cluster(), ROOT)
    caller.open()
    assert caller.errors([["ids", "id_generator", 1, {}], "add", [1]]) == []
    caller.member.replica.local.log_loss = lambda: "MANIFEST was removed"
    assert caller.errors(operation) == ["storage"] * is_refused
