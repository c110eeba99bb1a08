"""Sequences of log writes, and the check of what survives a crash in them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.log_write import HardState
from folkmoot.core.types import NodeId
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import Log, batches

A, B = HardState(1, NodeId(1)), HardState(2, NodeId(5))
FIRST = batches(1, 8, size_bytes=300)
WHOLE = batches(1, 30, size_bytes=300)


@attrs.frozen
class Step:
    """An action on the log, with the logs and hard states that a crash during it may leave."""

    act: Callable[[Log], object]
    logs: Sequence[Sequence[Batch]]
    states: Sequence[HardState] = (A,)


def snapshots(whole: Sequence[Batch], shortest: int) -> list[Sequence[Batch]]:
    return [whole[:count] for count in range(shortest, len(whole) + 1)]


ROLL_OVER = [
    Step(lambda log: log.write(WHOLE[8:14]), snapshots(WHOLE[:14], 8)),
    Step(lambda log: log.store.sync(), snapshots(WHOLE[:14], 8)),
    Step(lambda _: None, [WHOLE[:14]]),
]
CUT_WITHIN = WHOLE[:4] + batches(5, 7, 2)
TRUNCATE_WITHIN = [
    Step(
        lambda log: log.write(CUT_WITHIN[4:], term=2, vote=5, truncate_after=4),
        [FIRST, *snapshots(CUT_WITHIN, 4)],
        (A, B),
    ),
    Step(lambda log: log.store.sync(), snapshots(CUT_WITHIN, 4), (B,)),
    Step(lambda _: None, [CUT_WITHIN], (B,)),
]
CUT_OVER = WHOLE[:5] + batches(6, 8, 2)
TRUNCATE_OVER = [
    Step(lambda log: log.commit(WHOLE[8:]), snapshots(WHOLE, 8)),
    Step(
        lambda log: log.write(CUT_OVER[5:], term=2, vote=5, truncate_after=5),
        [WHOLE, *snapshots(CUT_OVER, 5)],
        (A, B),
    ),
    Step(lambda log: log.store.sync(), snapshots(CUT_OVER, 5), (B,)),
    Step(
        lambda log: log.commit(batches(1, 2, 2), truncate_after=0),
        [CUT_OVER, *snapshots(batches(1, 2, 2), 0)],
        (B,),
    ),
    Step(lambda _: None, [batches(1, 2, 2)], (B,)),
]
SCENARIOS = {
    "roll over": ROLL_OVER,
    "roll over into a prepared segment": [
        Step(lambda log: log.store.prepare(), [FIRST]),
        *ROLL_OVER,
    ],
    "truncate within the segment": TRUNCATE_WITHIN,
    "truncate over segments": TRUNCATE_OVER,
    "change the hard state": [
        Step(lambda log: log.commit(term=2, vote=5), [FIRST], (A, B)),
        Step(lambda log: log.commit(term=3), [FIRST], (B, HardState(3))),
        Step(
            lambda log: log.commit(term=3, vote=1), [FIRST], (HardState(3), HardState(3, NodeId(1)))
        ),
        Step(lambda _: None, [FIRST], (HardState(3, NodeId(1)),)),
    ],
    "mark and close": [
        Step(lambda log: log.store.mark(), [FIRST]),
        Step(lambda log: log.write(WHOLE[8:9]), snapshots(WHOLE[:9], 8)),
        Step(lambda log: log.store.close(), snapshots(WHOLE[:9], 8)),
        Step(lambda _: None, [WHOLE[:9]]),
    ],
}


def check(files: FaultyFiles, step: Step) -> None:
    """Check that recovery finds one of the step's allowed outcomes, and that writes then work."""
    log = Log(files)
    found = log.all()
    assert found in [list(one) for one in step.logs], (
        f"index {log.store.last_index} of term {log.store.last_term}"
    )
    assert log.store.hard_state in step.states
    assert log.store.durable_index == log.store.last_index
    last = log.store.last_index
    log.commit(batches(last + 1, last + 3, 9, size_bytes=500), term=9)
    log.store.close()
    log = Log(files)
    assert log.all() == found + batches(last + 1, last + 3, 9, size_bytes=500)
    log.store.close()
