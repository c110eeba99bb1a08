"""tooz without hosts in its URL. See test_celery.py for the order of precedence."""

import pytest
from tooz import coordination


@pytest.mark.slow
def test_tooz_uses_the_environment(monkeypatch, tmp_path):
    monkeypatch.setenv("FOLKMOOT_URL", str(tmp_path / "data"))
    coordinator = coordination.get_coordinator("folkmoot://", b"me")
    coordinator.start()
    coordinator.stop()
    assert (tmp_path / "data").is_dir()
