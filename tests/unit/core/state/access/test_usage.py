"""Running totals equal a fresh count, and only old feature levels charge work for them."""

import pytest

from folkmoot.core.state.machine import Machine, command
from tests.releases.quota_logs import IDENTITIES, QuotaLog, crowded, random_steps
from tests.support.core.scratch import codes, named
from tests.support.invariants import check
from tests.support.sampling import scaled


class Moody(Machine):
    """Each command changes every session's watches. Its hooks and commands sometimes raise."""

    type_name = "moody"
    calls = (("grow", []), ("grow", []))
    size = 0

    @command
    def grow(self, context) -> None:
        self.size += 1
        assert self.size < 9

    @property
    def stored_bytes(self):
        return 100 // (self.size % 4)

    def watches_of(self, session):
        return 2 // (self.size % 3)

    def snapshot(self):
        return self.size

    def restore(self, data):
        self.size = data


def usage(log):
    return [log.mux.directory.quotas.usage_of(who) for who in IDENTITIES]


@pytest.mark.slow
@pytest.mark.parametrize("level", [6, 7])
@pytest.mark.parametrize("seed", range(scaled(2, 50)))
def test_totals_are_the_same_after_a_restore(seed, level):
    for step, log in enumerate(random_steps(seed, level, machines=[Moody])):
        if step % 20 == 19:
            check(log.mux)
            before = usage(log)
            log.restart()
            assert usage(log) == before
    assert log.replay().digest() == log.mux.digest()


@pytest.mark.heavy
@pytest.mark.parametrize(("level", "frames"), [(6, 4), (7, 0)])
def test_checks_defer_commands_only_below_level_7(level, frames):
    assert crowded(level).deferred == frames


def test_a_creator_is_charged_only_while_it_may_write():
    log = QuotaLog(7, bytes=10_000)
    log.client(identity=IDENTITIES[0]).do(named("m", "map"), "set", "key", bytes(500))
    size_bytes = usage(log)[0]["bytes"]
    assert size_bytes > 500
    for allows, expected in (False, 0), (None, size_bytes):
        log.root.do(0, "set_rules", IDENTITIES[0], "m", ["write", "lock"], allows)
        assert usage(log)[0]["bytes"] == expected


@pytest.mark.parametrize(("level", "code"), [(6, None), (7, "limit_exceeded")])
def test_a_transaction_counts_for_the_rest_of_its_frame(level, code):
    ann = QuotaLog(level, bytes=1000).client(identity=IDENTITIES[0])
    large = [ann.open("a", "map"), "set", ["key", bytes(2000)]]
    small = [ann.open("b", "map"), "set", ["key", b""]]
    assert codes(ann.send([0, "together", [2]], large, small, small)) == [None, None, None, code]


def test_a_broken_resource_counts_for_nothing(monkeypatch):
    log = QuotaLog(7, bytes=1000, watches=5)
    ann, target = log.client(identity=IDENTITIES[0]), named("m", "map")
    ann.send([target, "set", ["key", b""]], [target, "subscribe", ["key", "key"]])
    assert usage(log)[0]["watches"] == 1
    monkeypatch.setattr(log.mux.directory.named("m").machine, "_put", None)
    assert log.root.do(target, "set", "key", b"")[0] == "resource_broken"
    assert (usage(log)[0]["watches"], usage(log)[0]["bytes"]) == (0, 0)
