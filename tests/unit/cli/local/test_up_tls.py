"""`folkmoot up --tls` never runs in plain text."""

from __future__ import annotations

from pathlib import Path

import pytest

from folkmoot.cli.local.processes import local_cluster, plan, write_layout
from folkmoot.core.errors import ConfigError


def test_a_plain_cluster_is_not_taken_up_with_tls(tmp_path: Path) -> None:
    write_layout(tmp_path, plan(1, 0))
    with pytest.raises(ConfigError, match="--tls"), local_cluster(data=str(tmp_path), tls=True):
        pass
