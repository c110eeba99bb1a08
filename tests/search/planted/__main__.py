"""Measure which share of the twins the simulator finds, and update the page.

Every stored seed is replayed, so only what shows today counts. Then the search for the other
twins goes on where it last stopped, until the time is up.
"""

from __future__ import annotations

import argparse
import sys
import time

import attrs

from tests.search.planted import TWINS, page, sightings
from tests.search.planted.named_tests import bug_of, files_by_test
from tests.search.planted.registry import Hidden
from tests.search.planted.sightings import Search
from tests.search.sim import hunt
from tests.search.sim.campaign import collect_rarely

SEEDS = 3000
GOAL = 0.8
EARLIER_MAX = 3


def noticed_in(seed: int, names: list[str]) -> dict[str, str]:
    """Twin -> its symptom; empty where it only changes the run."""
    noticed = dict(sightings.noticed_in(seed, names))
    for name, symptom in noticed.items():
        if symptom:
            print(f"{name}, seed {seed}: {symptom[:120]}", file=sys.stderr, flush=True)
    return noticed


def shows(seed: int, name: str) -> bool:
    return bool(noticed_in(seed, [name]).get(name))


def replay(name: str, search: Search) -> Search:
    """Confirm a stored seed. Where that fails, try earlier ones and those of `make test`."""
    if search.seed and not search.is_found:
        return search
    own = [search.seed, *search.earlier] if search.is_found else search.earlier
    for seed in dict.fromkeys([*own, *hunt.stored().get(name, [])]):
        if seed < SEEDS and shows(seed, name):
            earlier = [one for one in own if one != seed][:EARLIER_MAX]
            return attrs.evolve(search, seed=seed, is_found=True, earlier=earlier)
    return attrs.evolve(search, seed=0, is_found=False, earlier=own[:EARLIER_MAX])


def search_further(searches: dict[str, Search], seconds: float) -> None:
    """Try seed after seed, beginning with the twins whose search is least advanced."""
    ends_at = time.process_time() + seconds
    while time.process_time() < ends_at:
        seed = min((one.seed for one in searches.values() if not one.is_found), default=SEEDS)
        if seed >= SEEDS:
            return
        due = {name: one for name, one in searches.items() if one.seed == seed and not one.is_found}
        noticed: dict[str, str] = {}
        for group in sightings.groups(seed, due):
            noticed |= noticed_in(seed, group)
        for name, one in due.items():
            if noticed.get(name):
                searches[name] = attrs.evolve(one, is_found=True)
            else:
                changed = one.changed + (name in noticed)
                searches[name] = attrs.evolve(one, seed=seed + 1, changed=changed)
        sightings.store(searches)


def share(searches: list[Search]) -> str:
    found = sum(one.is_found for one in searches)
    return f"{found} of {len(searches)} ({found / len(searches):.1%})"


def summary(searches: dict[str, Search]) -> str:
    of_known_bugs = [one for name, one in searches.items() if bug_of(TWINS[name].test)]
    tried = [one.seed for one in searches.values() if not one.is_found]
    hidden = [twin.hidden for twin in TWINS.values()]
    rows = {
        "known bugs with a named test": len(set(map(bug_of, files_by_test())) - {""}),
        "known bugs that are injected": len({bug_of(twin.test) for twin in TWINS.values()} - {""}),
        "injected bugs in total": len(TWINS),
        **{f"hidden from random runs: {reason}": hidden.count(reason) for reason in Hidden},
        f"others found by a random run (goal {GOAL:.0%})": share(list(searches.values())),
        "the same, known bugs only": share(of_known_bugs),
        f"seeds searched for the rest (of {SEEDS:,})": min(tried, default="-"),
    }
    lines = [f"| {what} | {value} |" for what, value in rows.items()]
    return "\n".join(["| planted bugs | measured |", "|---|---|", *lines])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.search.planted", description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="processor time for the search")
    parser.add_argument("--show", metavar="TWIN", help="only replay the stored seed of this twin")
    parser.add_argument("--resume", action="store_true", help="the code is unchanged: skip replays")
    arguments = parser.parse_args()
    collect_rarely()
    searches = sightings.load()
    if arguments.show:
        if arguments.show not in searches:
            parser.error(f"{arguments.show} is not in {sightings.STORED.name}: choose a twin there")
        return 0 if shows(searches[arguments.show].seed, arguments.show) else 1
    if not arguments.resume:
        searches = {name: replay(name, search) for name, search in searches.items()}
        sightings.store(searches)
    try:
        search_further(searches, arguments.seconds)
    finally:
        page.PAGE.write_text(page.rendered(), encoding="utf-8")
    print(summary(searches))
    return 0 if sum(one.is_found for one in searches.values()) >= GOAL * len(searches) else 1


if __name__ == "__main__":
    sys.exit(main())
