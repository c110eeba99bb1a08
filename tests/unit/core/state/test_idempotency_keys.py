"""Idempotency keys in the replicated state: snapshots, expiry, identities and limits."""

import pytest

from folkmoot.core.errors import LimitExceeded
from folkmoot.core.state import idempotency_keys
from folkmoot.core.state.idempotency_keys import IdempotencyKeys
from tests.support.state.leases import new_log

KEY = bytes(16)


def test_a_key_survives_a_snapshot_and_is_never_dropped_early():
    log = new_log()
    log.tick(1)
    log.mux.sessions.keys.add("app", KEY, b"record", log.mux.time + 120_000)
    digest = log.mux.digest()
    log.restart()
    assert log.mux.sessions.keys.get("app", KEY) == b"record"
    assert log.mux.digest() == digest
    log.tick(120_000)
    assert log.mux.sessions.keys.get("app", KEY) == b"record"
    log.tick(1000)
    assert log.mux.sessions.keys.snapshot() == []
    assert log.mux.sessions.keys.size == 0


def test_a_shared_lease_is_found_after_a_snapshot_until_it_expires():
    log = new_log(9)
    number = log.client().do(0, "folkmoot_share_lease", bytes(32), 1000, "")
    log.restart()
    assert log.client().do(0, "folkmoot_share_lease", bytes(32), 1000, "") == number
    log.tick(1000)
    assert log.client().do(0, "folkmoot_share_lease", bytes(32), 1000, "") > number


def test_keys_and_their_limit_belong_to_an_identity(monkeypatch):
    monkeypatch.setattr(idempotency_keys, "IDENTITY_KEYS_MAX", 2)
    monkeypatch.setattr(idempotency_keys, "KEYS_MAX", 3)
    keys = IdempotencyKeys()
    keys.add("a", KEY, bytes(128), 0)
    assert keys.get("b", KEY) is None
    with pytest.raises(LimitExceeded, match="this identity"):
        keys.check_room("a")
    keys.check_room("b")
    keys.add("b", KEY, b"", 5000)
    with pytest.raises(LimitExceeded, match="the cluster"):
        keys.check_room("b")
    keys.expire(1000)
    keys.check_room("a")
    assert (keys.get("a", KEY), keys.get("b", KEY)) == (None, b"")
