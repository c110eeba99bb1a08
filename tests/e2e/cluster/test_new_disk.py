"""What a member that has lost its disk is told, before and after it has joined anew."""

from __future__ import annotations

import shutil

import pytest

from tests.support.monitoring import is_whole, until
from tests.support.servers import ready_cluster


def test_a_member_that_lost_its_disk_is_told_to_join_and_then_starts_cleanly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a warning that it would begin a cluster of its own, though it lists the others."""
    with ready_cluster() as cluster:
        until(lambda: is_whole(cluster))
        server = cluster.server(3)
        server.kill()
        shutil.rmtree(cluster.directory / "node-3")
        server.start()
        until(lambda: not server.running)
        assert "add --join" in server.log_path.read_text()
        with monkeypatch.context() as patch:
            patch.setenv("FOLKMOOT_JOIN_ADDRESSES", cluster.addresses[0])
            server.start()
        until(lambda: is_whole(cluster))
        server.kill()
        server.start()
        until(lambda: is_whole(cluster))
        assert "a separate cluster" not in server.log_path.read_text()
