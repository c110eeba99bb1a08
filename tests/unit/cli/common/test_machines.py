"""--machine finds a class as it is typed, or says what is wrong with it."""

import sys
from pathlib import Path

import pytest

from folkmoot.core.errors import UsageError
from folkmoot.server.offline.machines import load_machine

LIMITER = """
import folkmoot

class TokenBucket(folkmoot.Machine):
    type_name = "bucket"
    def snapshot(self): return 0
    def restore(self, data): pass

number = 5
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current one, which is not where Python looks: `folkmoot` is a script elsewhere."""
    monkeypatch.setattr(sys, "path", [path for path in sys.path if path not in ("", str(Path()))])
    monkeypatch.chdir(tmp_path)
    (tmp_path / "limiter_here.py").write_text(LIMITER)
    (tmp_path / "limiter_broken.py").write_text("class TokenBucket(")
    (tmp_path / "limiter_lacking.py").write_text("import no_such_module")
    return tmp_path


def test_a_module_in_the_current_folder_is_found() -> None:
    assert load_machine("limiter_here:TokenBucket").__name__ == "TokenBucket"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("limiter_here", "write package.module:Class"),
        (":TokenBucket", "write package.module:Class"),
        ("limiter_heer:TokenBucket", "no module 'limiter_heer' in the current directory or"),
        ("limiter_here:Bucket", "limiter_here has no class 'Bucket'"),
        ("limiter_here:number", "5 is not a folkmoot.Machine"),
        ("limiter_broken:TokenBucket", "limiter_broken cannot be imported: SyntaxError"),
        ("limiter_lacking:TokenBucket", "cannot be imported: No module named 'no_such_module'"),
    ],
)
def test_an_invalid_machine_option_is_named_with_the_reason(text: str, said: str) -> None:
    with pytest.raises(UsageError) as raised:
        load_machine(text)
    assert str(raised.value).startswith(f"--machine {text}: ")
    assert said in str(raised.value)
