"""Which ordinary run of the simulator shows each twin: no script, and no option set by hand."""

from __future__ import annotations

import functools
import gc
import json
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import NoReturn

import attrs

from tests.planted import TWINS, planted
from tests.sim.options import Options
from tests.sim.simulation import Failure, simulate

STORED = Path(__file__).with_name("sightings.json")
RUN_CPU_S = 30
"""A run is given up after so much processor time: a twin may loop for ever."""


@attrs.frozen
class Search:
    """How far the search for one twin has come."""

    seed: int = 0
    """The seed that shows the twin if it is found, else the next one to try."""
    is_found: bool = False
    earlier: list[int] = attrs.Factory(list)
    """Seeds that showed it before the product changed, the latest first. A seed keeps its options
    and the times of its faults, so these are the likeliest to show it again.
    """


def load() -> dict[str, Search]:
    """Return the search for each twin that random runs can show."""
    stored = json.loads(STORED.read_text())
    return {name: Search(**stored.get(name, {})) for name, twin in TWINS.items() if not twin.hidden}


def store(searches: dict[str, Search]) -> None:
    """Write one twin a line, so that a change is easy to review."""
    lines = [f'  "{name}": {json.dumps(attrs.asdict(searches[name]))}' for name in sorted(searches)]
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def shown_by(seed: int, names: list[str]) -> Iterator[tuple[str, str]]:
    """Yield those twins that this run shows, each with its symptom.

    Most runs show none, so all are planted at once, and only a group that fails is halved. A twin
    counts when it fails alone. Raises Failure if the run fails without any twin as well.
    """
    error = _error_with(seed, names)
    gc.collect()
    if error is None:
        return
    _check_clean(seed)
    if len(names) > 1:
        yield from shown_by(seed, names[: len(names) // 2])
        yield from shown_by(seed, names[len(names) // 2 :])
    elif not isinstance(error, TypeError | AttributeError):  # a twin that no longer fits
        yield names[0], f"{type(error).__name__}: {error}".splitlines()[0]


def plantable_together(seed: int, names: list[str]) -> list[str]:
    """Choose by lot among twins that replace the same function; keep all others."""
    chosen: list[str] = []
    taken: set[tuple[object, str]] = set()
    for name in Random(seed).sample(names, len(names)):
        places = {patch[:2] for patch in TWINS[name].patches}
        if taken.isdisjoint(places):
            chosen.append(name)
            taken |= places
    return sorted(chosen, key=names.index)


def _error_with(seed: int, names: list[str]) -> BaseException | None:
    signal.signal(signal.SIGVTALRM, _give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, RUN_CPU_S, 1)
    try:
        with suppress(_TooLong), planted(*names):
            simulate(Options.draw(seed), tail=1)
    except Failure as failure:
        return failure.__cause__
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    return None


@functools.cache
def _check_clean(seed: int) -> None:
    simulate(Options.draw(seed))


class _TooLong(KeyboardInterrupt):
    """Of this kind, so that the product does not take it for the fault of a machine."""


def _give_up(*_: object) -> NoReturn:
    raise _TooLong
