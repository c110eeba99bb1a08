"""Which ordinary run of the simulator shows each twin: no script, and no option set by hand.

Most twins leave most runs as they are, so many are planted at once, and a run that passes has tried
them all. A LOUD twin changes the course of many runs and fails in few. Beside it the others would
be tried in another run than the seed's own, and what shows there would not show again when it is
planted alone. So loud twins are noticed, and planted apart.
"""

from __future__ import annotations

import functools
import gc
import json
import signal
from collections.abc import Iterator, Mapping
from pathlib import Path
from random import Random
from typing import NoReturn

import attrs

from tests.search.planted import TWINS, planted
from tests.search.sim.options import Options
from tests.search.sim.simulation import Failure, Outcome, simulate

STORED = Path(__file__).with_name("sightings.json")
RUN_CPU_S = 30
"""A run is given up after so much processor time: a twin may loop for ever."""
LOUD = 2
"""A twin that was seen to change so many runs without failing them is loud."""
LOUD_EACH = 4
"""Loud twins are planted in one seed of so many: they are few, and cost a run of their own."""


@attrs.frozen
class Search:
    """How far the search for one twin has come."""

    seed: int = 0
    """The seed that shows the twin if it is found, else the next one to try."""
    is_found: bool = False
    earlier: list[int] = attrs.Factory(list)
    """Seeds that showed it before the product changed, the latest first. A seed keeps its options
    and the times of its faults, so these are tried first.
    """
    changed: int = 0
    """Runs whose course it was seen to change without failing them."""


def load() -> dict[str, Search]:
    """Return the search for each twin that random runs can show."""
    stored = json.loads(STORED.read_text())
    return {name: Search(**stored.get(name, {})) for name, twin in TWINS.items() if not twin.hidden}


def store(searches: Mapping[str, Search]) -> None:
    """Write one twin a line, so that a change is easy to review."""
    lines = []
    for name, search in sorted(searches.items()):
        said = attrs.asdict(search, filter=lambda field, value: value or field.name == "seed")
        lines.append(f'  "{name}": {json.dumps(said)}')
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def groups(seed: int, searches: Mapping[str, Search]) -> list[list[str]]:
    """Choose which of these twins are planted together in this seed."""
    by_kind: dict[tuple[str, bool], list[str]] = {}
    for name, one in searches.items():
        is_loud = one.changed >= LOUD
        if not is_loud or seed % LOUD_EACH == 0:
            by_kind.setdefault((TWINS[name].changes, is_loud), []).append(name)
    return [_plantable_together(seed, names) for names in by_kind.values()]


def noticed_in(seed: int, names: list[str]) -> Iterator[tuple[str, str]]:
    """Yield the twins that this run shows, each with its symptom, and with "" those that were seen
    to change its course. A twin is shown when it fails alone.

    Raises Failure if the run fails without any twin as well.
    """
    end = _run_with(seed, names)
    if isinstance(end, BaseException):
        yield from _blame(seed, names, end)


def _blame(
    seed: int, names: list[str], end: Outcome | BaseException | None
) -> Iterator[tuple[str, str]]:
    """Halve a group for as long as its run is not the one without twins."""
    clean = _clean(seed, TWINS[names[0]].changes)
    if isinstance(end, Outcome) and (end.events, end.counts) == (clean.events, clean.counts):
        return
    if len(names) > 1:
        for half in (names[: len(names) // 2], names[len(names) // 2 :]):
            yield from _blame(seed, half, _run_with(seed, half))
    elif end is None or isinstance(end, Outcome | TypeError | AttributeError):
        yield names[0], ""  # those two errors are of a twin that no longer fits
    else:
        yield names[0], f"{type(end).__name__}: {end}".splitlines()[0]


def _plantable_together(seed: int, names: list[str]) -> list[str]:
    """Choose by lot among twins that replace the same function; keep all others."""
    chosen: list[str] = []
    taken: set[tuple[object, str]] = set()
    for name in Random(seed).sample(names, len(names)):
        places = {patch[:2] for patch in TWINS[name].patches}
        if taken.isdisjoint(places):
            chosen.append(name)
            taken |= places
    return sorted(chosen, key=names.index)


def _run_with(seed: int, names: list[str]) -> Outcome | BaseException | None:
    """None: it took too long."""
    gc.collect()
    signal.signal(signal.SIGVTALRM, _give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, RUN_CPU_S, 1)
    try:
        with planted(*names):
            return simulate(Options.draw(seed).with_changes(TWINS[names[0]].changes), tail=1)
    except Failure as failure:
        return failure.__cause__
    except _TooLong:
        return None
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


@functools.cache
def _clean(seed: int, changes: str) -> Outcome:
    return simulate(Options.draw(seed).with_changes(changes))


class _TooLong(KeyboardInterrupt):
    """Of this kind, so that the product does not take it for the fault of a machine."""


def _give_up(*_: object) -> NoReturn:
    raise _TooLong
