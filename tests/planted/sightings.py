"""Which ordinary run of the simulator shows each twin: no script, and no option set by hand."""

from __future__ import annotations

import functools
import json
import signal
from pathlib import Path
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


def load() -> dict[str, Search]:
    """Return the search for each twin that random runs can show."""
    stored = json.loads(STORED.read_text())
    return {name: Search(**stored.get(name, {})) for name, twin in TWINS.items() if not twin.hidden}


def store(searches: dict[str, Search]) -> None:
    """Write one twin a line, so that a change is easy to review."""
    lines = [f'  "{name}": {json.dumps(attrs.asdict(searches[name]))}' for name in sorted(searches)]
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def symptom(name: str, seed: int) -> str:
    """Return what goes wrong in this run with the twin; an empty string if nothing does.

    Raises Failure if the run fails without the twin as well.
    """
    signal.signal(signal.SIGVTALRM, _give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, RUN_CPU_S, 1)
    try:
        with planted(name):
            simulate(Options.draw(seed), tail=1)
        return ""
    except _TooLong:
        return ""
    except Failure as failure:
        cause = failure.__cause__
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    if isinstance(cause, TypeError | AttributeError):
        return ""  # more likely a twin that no longer fits than a finding
    _check_clean(seed)
    return f"{type(cause).__name__}: {cause}".splitlines()[0]


@functools.cache
def _check_clean(seed: int) -> None:
    simulate(Options.draw(seed))


class _TooLong(KeyboardInterrupt):
    """Of this kind, so that the product does not take it for the fault of a machine."""


def _give_up(*_: object) -> NoReturn:
    raise _TooLong
