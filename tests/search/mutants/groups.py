"""What is mutated, and which tests are to notice."""

from __future__ import annotations

import tomllib
from pathlib import Path

import attrs

from tests import ROOT
from tests.search.mutants.mutations import Mutant, mutants_of


@attrs.frozen
class Group:
    """Some source files and their tests."""

    name: str
    sources: list[Path]
    tests: list[Path]

    def mutants(self) -> list[Mutant]:
        return [mutant for path in self.sources for mutant in mutants_of(path)]

    def explanations(self) -> dict[str, str]:
        """Return, by the name of a mutant, why no test kills it."""
        text = Path(__file__).with_name("survivors.toml").read_text(encoding="utf-8")
        return dict(tomllib.loads(text).get(self.name, {}))


def _files(prefix: str, patterns: str) -> list[Path]:
    found = {one: [*ROOT.glob(f"{prefix}{one}.py")] for one in patterns.split()}
    stale = [prefix + one for one, paths in found.items() if not paths]
    assert not stale, f"no file matches {stale}"
    return sorted(path for paths in found.values() for path in paths)


_GROUPS = (
    Group(
        "consensus",
        _files("folkmoot/core/raft/", "*"),
        # Twins replace the code themselves, and chaos takes longer than a mutant's budget.
        [
            one
            for one in _files("tests/unit/core/raft/test_", "*")
            if one.stem not in ("test_twins", "test_chaos")
        ],
    ),
    Group(
        "checker",
        _files("folkmoot/history/", "search"),
        _files("tests/unit/history/test_", "search*"),
    ),
    Group(
        "log",
        _files(
            "folkmoot/server/storage/",
            "metadata/hard_state metadata/manifest recovery log/segment log/segmented_log",
        ),
        _files(
            "tests/unit/server/storage/test_",
            "bugs* *contract compaction corruption *crash* directory encryption format hard_state "
            "machine manifest records recovery scripts segment* torn writer_thread",
        ),
    ),
    Group(
        "sessions",
        _files("folkmoot/core/state/sessions/", "table events session_end session_state"),
        _files(
            "tests/unit/core/state/test_",
            "session* leases leaving process_lifetime provisional snapshot_freeze "
            "unacknowledged_bytes",
        ),
    ),
    Group(
        "client",
        _files("folkmoot/client/session/", "*"),
        _files("tests/unit/client/", "session/test_* test_*"),
    ),
)
GROUPS = {group.name: group for group in _GROUPS}
