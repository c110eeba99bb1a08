"""What one run does, and what may happen to it: drawn from the seed.

Each run has few kinds of steps, so that its tasks meet, and few kinds of mishaps, so that the
checks which one of them excuses are still made in the other runs.
"""

from __future__ import annotations

from collections.abc import Collection
from random import Random

import attrs

CANCELLATIONS = frozenset({"cancel", "cancel twice", "cancel scope"})
OUTAGES = frozenset({"pause", "partition", "lose replies", "slow", "kill leader"})
"""After these a session may be lost."""
ENDS = frozenset({"close", "hand over", "fail to hand over", "kill"})
"""After these another process takes the place of the one that was struck."""
MISHAPS = sorted({*CANCELLATIONS, *OUTAGES, *ENDS, "delete", "evict"})

NESTED = "nested_forms"
"""The step that mixes forms of holding. It is drawn often, and always with an ending."""

SESSION_S = 2.0
ROOMY = 1000


@attrs.frozen(kw_only=True)
class Plan:
    steps: tuple[str, ...]
    mishaps: tuple[str, ...]
    processes: int
    tasks: int
    """In each process."""
    rounds: int
    mishap_part: float
    """The part of steps in which a mishap strikes."""
    outbox_max: int
    """If it is small, any operation may be refused with Overloaded before it is sent."""
    keeps_proxies: bool
    """Proxies live as long as their process; else each step opens its resource anew, by name."""
    low_bounds: bool = False
    """Pages, grants and the like come in tiny portions: see `tests/support/low_bounds.py`."""
    low_limits: bool = False
    """Likewise; any call may then fail with LimitExceeded."""
    refused_part: float = 0.0
    """The part of the frames of commands that servers refuse with Overloaded."""

    @classmethod
    def draw(cls, seed: int, steps: Collection[str]) -> Plan:
        random = Random(f"folkmoot programs {seed}")
        mishaps = set(random.sample(MISHAPS, random.choice((0, 1, 1, 2, 2, 3, 5))))
        if random.random() < 0.5:
            mishaps.add(random.choice(sorted(CANCELLATIONS)))
        kinds = min(len(steps), random.choice((1, 1, 2, 2, 3, 4)))
        chosen = random.sample(sorted(steps), kinds)
        if NESTED in steps and random.random() < 0.4:
            chosen.append(NESTED)
        if NESTED in chosen:
            mishaps.add(random.choice(sorted(ENDS - {"kill"})))
        plan = cls(
            steps=tuple(dict.fromkeys(chosen)),
            mishaps=tuple(sorted(mishaps)),
            processes=random.choice((2, 2, 3)),
            tasks=random.randint(1, 4),
            rounds=random.randint(2, 5),
            mishap_part=random.choice((0.1, 0.3, 0.6)),
            keeps_proxies=random.random() < 0.5,
            outbox_max=random.choice((2, 3, *[ROOMY] * 6)),
            low_bounds=random.random() < 0.4,
            low_limits=random.random() < 0.2,
            refused_part=random.choice((0.0, 0.0, 0.0, 0.1)),
        )
        return plan._made_orderly() if NESTED in chosen and random.random() < 0.5 else plan

    def _made_orderly(self) -> Plan:
        mishaps = tuple(one for one in self.mishaps if one not in {*OUTAGES, "delete"})
        return attrs.evolve(
            self, mishaps=mishaps, outbox_max=ROOMY, low_limits=False, refused_part=0.0
        )

    @property
    def is_orderly(self) -> bool:
        """Whether no fault can take a grant from a cleanup, or refuse its write."""
        may_refuse = self.low_limits or self.refused_part or self.outbox_max < ROOMY
        return not (may_refuse or self.has(OUTAGES, "delete"))

    def has(self, *kinds: str | frozenset[str]) -> bool:
        """Whether any of these mishaps may strike."""
        named = (one for kind in kinds for one in ([kind] if isinstance(kind, str) else kind))
        return any(one in self.mishaps for one in named)


BUSY = Plan(
    steps=(),
    mishaps=(),
    processes=2,
    tasks=3,
    rounds=2,
    mishap_part=0.3,
    keeps_proxies=True,
    outbox_max=ROOMY,
)
