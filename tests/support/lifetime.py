"""The process lifetime for simulated clients, whose hosts have no lock files."""

from unittest.mock import Mock

import pytest

import folkmoot
from folkmoot.client.session_proofs import SessionProofs
from folkmoot.core.replica.process_watch import ProcessWatch
from folkmoot.core.replica.serving import sessions


@pytest.fixture(autouse=True)
def process_lifetime(monkeypatch):
    """Give that lifetime to the clients named "process"."""
    encode = sessions.encode_open
    monkeypatch.setattr(sessions, "encode_open", lambda *a: encode(*a[:6], int(a[2] == "process")))
    monkeypatch.setattr(ProcessWatch, "turn", lambda *_: None)


def connect(lifetime):
    """Return a client that is named after its lifetime. Any but "process" uses heartbeats."""
    cluster = folkmoot.open(name=lifetime)
    if lifetime == "process":
        cluster.client.proofs = Mock(SessionProofs)
    return cluster
