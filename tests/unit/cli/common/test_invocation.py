"""Hints can be typed as they are printed."""

import sys
from pathlib import Path

import pytest

from folkmoot.cli.common.invocation import typed


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The program in an environment that is not activated, with its parent as the directory."""
    found = tmp_path / "my project" / ".venv" / "bin" / "folkmoot"
    found.parent.mkdir(parents=True)
    found.touch(mode=0o755)
    monkeypatch.chdir(tmp_path / "my project")
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    monkeypatch.setattr(sys, "argv", [str(found)])
    return found


def test_on_the_path_it_is_called_by_its_name(
    script: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(script.parent))
    assert typed("folkmoot up") == "folkmoot up"
    assert typed("`folkmoot status` shows it") == "`folkmoot status` shows it"


def test_elsewhere_it_is_called_by_the_way_to_it(
    script: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert typed("folkmoot up") == ".venv/bin/folkmoot up"
    assert typed("see `folkmoot ls`; folkmoot is fine") == (
        "see `.venv/bin/folkmoot ls`; folkmoot is fine"
    )
    monkeypatch.chdir("/")
    assert typed("folkmoot up") == f"'{script}' up".replace("'/", "'", 1), "quoted: it has a blank"


def test_another_one_on_the_path_is_not_meant(
    script: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = tmp_path / "folkmoot"
    other.touch(mode=0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert typed("folkmoot up") == ".venv/bin/folkmoot up"


def test_hints_of_a_module_run_name_the_script_if_it_exists(
    script: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "argv", ["/somewhere/folkmoot/cli/__main__.py"])
    monkeypatch.setattr(sys, "executable", str(script.with_name("python")))
    assert typed("folkmoot up") == ".venv/bin/folkmoot up"
    script.unlink()
    assert typed("folkmoot up") == ".venv/bin/python -m folkmoot up"
