"""Flags, variables and files accept the same spellings."""

import click
import pytest

import folkmoot
from folkmoot.cli.common.argument_types import SECONDS, Days, Size
from folkmoot.cli.common.options import Options
from folkmoot.settings import config_sources
from folkmoot.settings.config_sources import (
    SETTINGS,
    build,
    from_assignments,
    from_document,
    from_environment,
)

DURATION, SIZE, SWITCH = "slow_operation_s", "storage.reserve_bytes", "storage.fsync"
FLAGS = {DURATION: SECONDS, SIZE: Size(min=0)}


def readers(path, text):
    yield lambda: from_document(f'{path} = "{text}"', "a.toml")[path].value
    yield lambda: from_environment({SETTINGS[path].env: text + "\r"})[path].value
    yield lambda: from_assignments([f"{path}={text}"], "--set")[path].value
    if path in FLAGS:
        yield lambda: FLAGS[path](text)


@pytest.mark.parametrize(
    ("path", "cases"),
    [
        (DURATION, {"5": 5, "1e1": 10, "5s": 5, "9ms": 0.009, "1m 30s": 90, ".5 Minutes": 30}),
        (SIZE, {"1_000": 1000, "1GB": 10**9, "4.1 mb": 4_100_000, "64Mi": 64 << 20, "7B": 7}),
        (SWITCH, {"on": True, "OFF": False, "Yes": True, "0": False}),
    ],
)
def test_all_sources_agree(path, cases):
    for text, value in cases.items():
        assert {read() for read in readers(path, text)} == {value}


@pytest.mark.parametrize(
    ("path", "texts"),
    [
        (DURATION, ["", "s", "-5s", "1,5s", "1m30", "1M", "5GB", "nan", "inf", "9" * 5000 + "s"]),
        (SIZE, ["", "1.000", "1,5GB", "-1k", "5s", "1iB", "9" * 5000]),
        (SWITCH, ["", "of", "2"]),
    ],
)
def test_ambiguous_or_invalid_text_is_rejected(path, texts):
    for text in texts:
        for read in readers(path, text):
            with pytest.raises((folkmoot.ConfigError, click.BadParameter)):
                read()


def test_days():
    assert [Days(1, 99)(text) for text in ("14", "14d", "2w")] == [14] * 3
    with pytest.raises(click.BadParameter, match="whole number of days"):
        Days(1, 99)("36h")


@pytest.mark.parametrize("servers", ["localhost:7400", "a:1,[::1]:2"])
def test_host_and_port_need_no_scheme(servers, monkeypatch, caplog):
    monkeypatch.setenv("FOLKMOOT_URL", servers)
    for cluster in folkmoot.open(), folkmoot.open(servers):
        assert repr(cluster) == f"<Cluster folkmoot://{servers}, suspended>"
    assert not caplog.records


def test_join_accepts_urls():
    def join(text):
        settings = [
            "peer_address=c:1",
            "client_address=c:2",
            "data_dir=d",
            f"join.addresses={text}",
        ]
        return build(from_assignments(settings, "--set")).node.join.addresses

    assert join("folkmoot://a,b:2") == join("a:7400, b:2,") == "a:7400,b:2"
    with pytest.raises(folkmoot.ConfigError, match="needs a certificate"):
        join("folkmoots://a")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_on_windows(encoding, tmp_path):
    (tmp_path / "a.toml").write_bytes('zone = "Zürich"\r\n'.encode(encoding))
    options = Options()
    options.config = str(tmp_path / "a.toml")
    assert options.load().node.zone == "Zürich"


def test_common_syntax_errors_get_a_hint():
    with pytest.raises(folkmoot.ConfigError, match="non-breaking space"):
        from_document("node_id =\xa01", "a.toml")
    with pytest.raises(folkmoot.ConfigError, match=r"line 2.*need quotes"):
        from_document("[raft]\nheartbeat_s = 50ms\n", "a.toml")


@pytest.mark.parametrize("name", ["VERSION", "ENABLED", "IMAGE", "ENV", "TAG", "RAFT_HEARTBEAT"])
def test_an_unknown_variable_warns_once(name, caplog):
    config_sources._report_unknown.cache_clear()
    for _ in range(2):
        assert from_environment({f"FOLKMOOT_{name}": "secret"}) == {}
    (message,) = caplog.messages
    assert name in message
    assert "secret" not in message
    assert ("did you mean" in message) == (name == "RAFT_HEARTBEAT")


@pytest.mark.parametrize(
    "name", ["URI", "ULR", "url", "SERVER_URL", "TLS_DIR", "TSL_TOKN", "STORAGE_KEYRNG", "CONFG"]
)
def test_a_misspelt_url_or_security_variable_is_an_error(name):
    for _ in range(2):
        with pytest.raises(folkmoot.ConfigError, match="correct or unset"):
            from_environment({f"FOLKMOOT_{name}": "x"})
