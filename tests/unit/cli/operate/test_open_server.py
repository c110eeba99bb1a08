"""A server that everybody could use starts only if that is written out, and says so."""

from pathlib import Path

import attrs
import pytest

from folkmoot.core.config import NodeConfig, TlsConfig
from folkmoot.core.errors import ConfigError
from folkmoot.server.node import Node, check_plain_text

LOCAL = NodeConfig(client_address="127.0.0.2:1", peer_address="localhost:2")


@pytest.mark.real_time
@pytest.mark.parametrize(
    "config",
    [
        attrs.evolve(LOCAL, client_listen="0.0.0.0:1"),
        attrs.evolve(LOCAL, peer_listen="[::]:2"),
        attrs.evolve(LOCAL, client_address="[::1234]:1"),
        attrs.evolve(LOCAL, peer_address="192.0.2.1:2"),
    ],
)
async def test_a_public_address_without_tls_is_refused_unless_insecure_is_set(
    config: NodeConfig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(ConfigError, match=r"tls\.insecure = true"):
        async with Node(attrs.evolve(config, data_dir=str(tmp_path / "data"))):
            pass
    assert not (tmp_path / "data").exists()
    await check_plain_text(attrs.evolve(config, tls=TlsConfig(insecure=True)))
    assert "TLS is not configured" in caplog.text


@pytest.mark.real_time
async def test_the_plain_text_check_uses_the_listening_address(
    caplog: pytest.LogCaptureFixture,
) -> None:
    await check_plain_text(attrs.evolve(LOCAL, peer_address="192.0.2.1:2", peer_listen="[::1]:2"))
    assert not caplog.messages


def test_insecure_rejects_a_string() -> None:
    with pytest.raises(ConfigError, match="True or False"):
        TlsConfig(insecure="false")  # type: ignore[arg-type]
