"""A client with a token: it presents no certificate, checks the server, and shows no secret."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import folkmoot
import folkmoot.sync
from folkmoot.cli.common.options import Options
from folkmoot.cli.operate.config_command import show
from folkmoot.core.config import TlsConfig
from folkmoot.core.errors import ConfigError, ConnectionLost
from folkmoot.settings import config_sources
from folkmoot.transport.credentials import credentials_in
from folkmoot.transport.tcp import TcpTransport
from tests.support.transport.world import Notes, World, certificates

SECRET = "31415926"


def with_token(folder: Path, cluster: str) -> TcpTransport:
    shutil.copy(certificates() / "ca.crt", folder)
    config = TlsConfig(directory=str(folder), token=f"{cluster}:{SECRET}")
    return TcpTransport(credentials=credentials_in(config))


@pytest.mark.real_time
@pytest.mark.parametrize("anonymous", [True, False])
async def test_only_a_listener_that_asks_for_it_lets_it_in(tmp_path: Path, anonymous: bool) -> None:
    world, near, far = World("tls"), Notes(), Notes()
    async with world.link_transport("server") as server, with_token(tmp_path, "here") as client:
        listener = await server.listen(
            world.address, far.on_link, frame_bytes_max=99, anonymous=anonymous
        )
        link = await client.connect(listener.address, near, frame_bytes_max=99)
        assert link.identity == "node/1"
        await (far if anonymous else near).until(lambda notes: notes.links or notes.reasons)
        assert [one.identity for one in far.links] == ([""] if anonymous else [])


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("host", "cluster", "why"), [("server", "there", "'there'"), ("client", "here", "not a server")]
)
async def test_a_client_with_a_token_verifies_the_servers_certificate(
    tmp_path: Path, host: str, cluster: str, why: str
) -> None:
    world = World("tls")
    async with world.link_transport(host) as server, with_token(tmp_path, cluster) as client:
        listener = await server.listen(
            world.address, Notes().on_link, frame_bytes_max=99, anonymous=True
        )
        with pytest.raises(ConnectionLost, match=why):
            await client.connect(listener.address, Notes(), frame_bytes_max=99)


@pytest.mark.parametrize("opening", [folkmoot.open, folkmoot.sync.open])
def test_a_token_needs_tls_and_a_cluster_prefix(
    opening: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for token, why in (f"here:{SECRET}", "over TLS only"), (SECRET, "CLUSTER:SECRET"):
        with pytest.raises(ConfigError, match=why) as raised:
            opening("folkmoot://127.0.0.1", token=token)
        assert SECRET not in str(raised.value)
    monkeypatch.setenv("FOLKMOOT_TLS_TOKEN", f"here:{SECRET}")
    opening("folkmoots://127.0.0.1", tls="folder")


def test_a_token_is_hidden_in_output_and_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FOLKMOOT_TLS_TOKEN", f"here:{SECRET}")
    options = Options()
    assert options.load().client.tls.token == f"here:{SECRET}"
    assert SECRET not in repr(options.load())
    said = [CliRunner().invoke(show, flags, obj=Options()).output for flags in ([], ["--json"])]
    with pytest.raises(ConfigError) as number:
        config_sources.from_document(f"tls.token = {SECRET}", "file")
    with pytest.raises(ConfigError) as mistyped:
        config_sources.from_assignments([f"tls.tokn=here:{SECRET}"], "--set")
    for text in (*said, str(number.value), str(mistyped.value)):
        assert "(hidden)" in text
        assert SECRET not in text
