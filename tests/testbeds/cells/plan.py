"""What a cell is told to do, and what it reports. Both pass between processes as files."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Self

import attrs


@attrs.define
class _Stored:
    def save(self, directory: Path) -> None:
        self.path(directory).write_text(json.dumps(attrs.asdict(self)))

    @classmethod
    def load(cls, directory: Path) -> Self:
        return cls(**json.loads(cls.path(directory).read_text()))

    @classmethod
    def path(cls, directory: Path) -> Path:
        return directory / f"{cls.__name__.lower()}.json"


@attrs.define(kw_only=True)
class Plan(_Stored):
    fault: str
    primitive: str
    rounds: int
    seed: int
    settings: list[str]
    """NAME=VALUE for every server."""
    second_faults: list[str]
    """One of these, if there are any, strikes while each fault lasts."""
    client_bug: str
    """The name of a bug in tests/search/planted that the clients run with, if any."""
    has_disks: bool
    has_clocks: bool


@attrs.define(kw_only=True)
class Result(_Stored):
    problems: list[str] = attrs.Factory(list)
    skipped: str = ""
    """The reason, if the cell did not run."""
    faults: int = 0
    """Those that were shown to have taken effect."""
    successes: int = 0
    errors: int = 0
    calls_checked: int = 0
    events: int = 0
    terms: int = 0
    sessions_lost: int = 0
    demands: list[bool] = attrs.Factory(list)
    """For each fault and client, whether the session had to survive."""
    recoveries_s: list[float] = attrs.Factory(list)
    """From each fault that struck the leader to each client's next write."""
