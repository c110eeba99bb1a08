"""Each fuzz target on its seeds and on past findings, without the fuzzer."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.search.inputs.target import Target, constant_checksums, load_targets

pytestmark = pytest.mark.every_run

TARGETS = load_targets()
FOUND = sorted(Path(__file__).with_name("found").glob("*/*.bin"))


@pytest.fixture(autouse=True)
def _checksums() -> Iterator[None]:
    with constant_checksums():
        yield


@pytest.mark.parametrize("name", TARGETS)
def test_every_seed_is_accepted(name: str) -> None:
    """A seed that is refused would leave the fuzzer in front of the first check."""
    target = TARGETS[name]
    seeds = list(target.seeds())
    assert seeds
    for seed in seeds:
        assert target.check(seed), seed


@pytest.mark.parametrize("path", FOUND, ids=lambda path: f"{path.parent.name}/{path.stem}")
def test_a_past_finding_stays_mended(path: Path) -> None:
    TARGETS[path.parent.name].check(path.read_bytes())


def test_changed_bytes_get_behind_the_checksum() -> None:
    (seed,) = TARGETS["batch"].seeds()
    assert TARGETS["batch"].check(seed[:-1] + b"?")


def test_only_a_declared_error_is_no_finding() -> None:
    assert not Target(int, list, (ValueError,)).check(b"x")
    with pytest.raises(ValueError, match="invalid literal"):
        Target(int, list, (KeyError,)).check(b"x")


def test_memory_out_of_proportion_is_a_finding() -> None:
    with pytest.raises(AssertionError, match="7 bytes took"):
        Target(lambda data: bytes(int(data)), list, ()).check(b"1000000")
