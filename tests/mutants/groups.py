"""What is mutated, and which tests are to notice."""

from __future__ import annotations

import tomllib
from pathlib import Path

import attrs

from tests.mutants.mutations import Mutant, mutants_of

ROOT = Path(__file__).resolve().parents[2]
_LEFT_OUT = ("test_twins.py", "test_chaos.py", "test_compaction_crashes.py")
"""Twins replace the code themselves. The others take longer than a mutant's budget."""


@attrs.frozen
class Group:
    """Some source files and their tests."""

    name: str
    sources: tuple[str, ...]
    """Patterns below the package's folder."""
    tests: tuple[str, ...]

    def paths(self) -> list[Path]:
        return sorted(path for one in self.sources for path in ROOT.glob(f"folkmoot/{one}"))

    def mutants(self) -> list[Mutant]:
        return [mutant for path in self.paths() for mutant in mutants_of(path)]

    def has_test(self, node_id: str) -> bool:
        path = node_id.partition("::")[0]
        return path.startswith(self.tests) and not path.endswith(_LEFT_OUT)

    def explanations(self) -> dict[str, str]:
        """Return, by the name of a mutant, why no test kills it."""
        text = Path(__file__).with_name("survivors.toml").read_text(encoding="utf-8")
        return dict(tomllib.loads(text).get(self.name, {}))


_LOG = ("hard_state", "log_store", "manifest", "recovery", "segment", "segmented_log")
_GROUPS = (
    Group("consensus", ("core/raft/*.py",), ("tests/core/raft",)),
    Group("checker", ("history/search.py",), ("tests/history",)),
    Group("log", tuple(f"core/storage/{name}.py" for name in _LOG), ("tests/core/storage",)),
    Group(
        "sessions",
        (
            *("core/state/sessions.py", "core/state/events.py", "core/state/session_end.py"),
            *("core/session/session.py", "core/session/pipeline.py", "core/session/events.py"),
        ),
        ("tests/core/state", "tests/core/session"),
    ),
)
GROUPS = {group.name: group for group in _GROUPS}
