"""What `folkmoot.open` takes for servers, for a directory, for memory, and for a slip."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.url import addresses_of, configured_url


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Stand in an empty directory, with nothing in the environment."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FOLKMOOT_URL", raising=False)
    return tmp_path


@pytest.mark.parametrize(
    ("url", "addresses"),
    [
        ("folkmoot://a", ["a:7400"]),
        ("folkmoot://a,b:1,c/", ["a:7400", "b:1", "c:7400"]),
        ("folkmoot://[::1],[::2]:9", ["[::1]:7400", "[::2]:9"]),
        ("folkmoot://[fe80::1%eth0]", ["[fe80::1%eth0]:7400"]),
    ],
)
def test_a_url_names_the_servers(url: str, addresses: list[str]) -> None:
    assert addresses_of(url) == addresses


@pytest.mark.parametrize(
    ("slip", "meant"),
    [
        ("host:7400,other", "folkmoot://host:7400,other"),
        ("localhost", "folkmoot://localhost"),
        ("10.0.0.1", "folkmoot://10.0.0.1"),
        ("a,b", "folkmoot://a,b"),
        ("localhost:7400/", "folkmoot://localhost:7400"),
        ("folkmoot//a:7400", "folkmoot://a:7400"),
        ("folkmoot:/a:7400", "folkmoot://a:7400"),
        ("folkmoot:a", "folkmoot://a"),
        ("FOLKMOOT://a", "folkmoot://a"),
        ("//a:7400", "folkmoot://a:7400"),
        ("http://localhost:7400/", "folkmoot://localhost:7400"),
        ("tcp://a:1", "folkmoot://a:1"),
        (" folkmoot://a", "folkmoot://a"),
        ("folkmoot://a\n", "folkmoot://a"),
        ("folkmoot://a, b:1", "folkmoot://a,b:1"),
        ("folkmoot://a,,b,", "folkmoot://a,b"),
        ("folkmoot://a:1,folkmoot://b:2", "folkmoot://a:1,b:2"),
        (":memory:", "memory://"),
        ("memory:", "memory://"),
    ],
)
def test_a_url_that_looks_like_an_address_never_opens_a_directory(
    slip: str, meant: str, here: Path
) -> None:
    """`open("localhost:7400")` made a directory, and granted each process a private lock."""
    with pytest.raises(folkmoot.UsageError) as caught:
        folkmoot.open(slip)
    assert repr(slip) in str(caught.value)
    assert repr(meant) in str(caught.value)
    folder = here / slip.strip().lstrip("/")
    folder.mkdir(parents=True, exist_ok=True)  # an earlier version made it
    with pytest.raises(folkmoot.UsageError):
        folkmoot.open(slip)
    assert repr(folkmoot.open(folder)) == f"<Cluster in {folder}, suspended>"


@pytest.mark.parametrize(
    "url",
    [
        "folkmoot://",
        "folkmoot://a:port",
        "folkmoot://a:",
        "folkmoot://a:0",
        "folkmoot://a:70000",
        "folkmoot://a/b",
        "folkmoot://user@a",
        "folkmoot://::1",
        "::1",
        "redis://localhost:6379/0",
        "file:///data",
        "C:\\data",
        "~/data",
        "",
        7400,
        b"folkmoot://a",
    ],
)
def test_a_malformed_url_is_refused_and_creates_no_directory(url: Any, here: Path) -> None:
    with pytest.raises(folkmoot.UsageError):
        folkmoot.open(url)
    assert not list(here.iterdir())


@pytest.mark.parametrize("url", ["memory://", ":memory:", "./data", "/var/data", ""])
def test_a_command_needs_servers(url: str) -> None:
    """`FOLKMOOT_URL=memory:// folkmoot get m k`: "'memory://' is no cluster: write 'memory://'"."""
    with pytest.raises(folkmoot.UsageError) as caught:
        addresses_of(url)
    said = str(caught.value)
    assert said.startswith(f"{url!r} is not a server URL: write folkmoot://")
    assert "`folkmoot up`" in said
    with pytest.raises(folkmoot.UsageError, match="write 'folkmoot://localhost:7400' for the serv"):
        addresses_of("http://localhost:7400")


def test_a_directory_says_that_it_is_one(here: Path) -> None:
    for path in (here, "./data", "some/data", f"{here}/localhost:7400", ".", Path("localhost:1")):
        assert repr(folkmoot.open(path)) == f"<Cluster in {here / path}, suspended>"
    with pytest.raises(folkmoot.UsageError, match=r"no such directory; write './data' .*://data"):
        configured_url("data", "FOLKMOOT_URL")
    (here / "data").mkdir()
    assert configured_url("data", "FOLKMOOT_URL") == "data"
    assert repr(folkmoot.open("data")) == f"<Cluster in {here / 'data'}, suspended>"


def test_without_a_url_the_environment_says_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FOLKMOOT_URL", "folkmoot://a:1,b")
    assert repr(folkmoot.open()) == "<Cluster folkmoot://a:1,b:7400, suspended>"
    assert repr(folkmoot.open("memory://")) == "<Cluster in memory, suspended>"
    for wrong in ("", "http://localhost:7400"):
        monkeypatch.setenv("FOLKMOOT_URL", wrong)
        with pytest.raises(folkmoot.UsageError, match=f"FOLKMOOT_URL='{wrong}': write"):
            folkmoot.open()


def test_without_a_config_the_environment_says_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces programs that ignored what the command line heeds."""
    monkeypatch.setenv("FOLKMOOT_CLIENT_SESSION_TIMEOUT_S", "15")
    monkeypatch.setenv("FOLKMOOT_NODE_ID", "2")  # for a server beside it
    found = folkmoot.open("memory://", name="me").client.config
    assert (found.session_timeout_s, found.name) == (15, "me")
    own = folkmoot.ClientConfig(session_timeout_s=3)
    assert folkmoot.open("memory://", config=own).client.config is own
    monkeypatch.setenv("FOLKMOOT_TLS_DIRECTROY", "certs")
    with pytest.raises(folkmoot.ConfigError, match="did you mean FOLKMOOT_TLS_DIRECTORY"):
        folkmoot.open("memory://")


@pytest.mark.parametrize("api", [folkmoot, folkmoot.sync])
def test_a_missing_url_is_an_error(api, monkeypatch):
    monkeypatch.delitem(sys.modules, "folkmoot.testing.plugin")
    for argv in ["app.py"], ["deploy.py", "test"], ["manage.py", "runserver"], []:
        monkeypatch.setattr(sys, "argv", argv)
        with pytest.raises(folkmoot.UsageError, match=r"FOLKMOOT_URL.*shared://.*memory://"):
            api.open()
    monkeypatch.setenv("FOLKMOOT_URL", "memory://")
    assert "in memory" in repr(api.open(require_url=True))


@pytest.mark.parametrize("program", ["./manage.py", "/bin/django-admin", "django/__main__.py"])
def test_a_missing_url_means_memory_in_djangos_tests(program, monkeypatch):
    monkeypatch.delitem(sys.modules, "folkmoot.testing.plugin")
    monkeypatch.setattr(sys, "argv", [program, "test", "--parallel"])
    assert "in memory" in repr(folkmoot.open())


@pytest.mark.parametrize("api", [folkmoot, folkmoot.sync])
def test_a_missing_url_means_memory_under_pytest_unless_it_is_required(api, caplog):
    assert "in memory" in repr(api.open())
    assert not caplog.records
    with pytest.raises(folkmoot.UsageError, match=r"URL is required.*folkmoot_isolate"):
        api.open(require_url=True)
