"""Frees the grant of an async generator that an asyncio task abandoned inside the grant's block.

Another task may continue the block, so the end of the task does not release the grant. Only the
garbage collector knows whether the generator is unreachable. If it is, asyncio closes it, which
leaves the block. An idle process might never collect, so this module forces a collection.
"""

from __future__ import annotations

import gc
import math

from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.guard import BlockGuard
from folkmoot.runtime import real_time

COLLECT_AFTER_S = 2.0
"""Seconds from the end of the task until the collection, in which its error is usually dropped."""
COLLECT_INTERVAL_S = 30.0
"""The shortest time between two forced collections in one process."""


def abandon(claim: Claim) -> None:
    """Handle the end of a task or job inside a claim's block."""
    for guard in claim.guards:
        if isinstance(guard, BlockGuard):
            guard.forget_task()
    if claim.has_block and claim.is_granted:
        GcTrigger(claim).schedule()
        warn_of_abandoned(claim)


def abandon_inside(job: Claim) -> None:
    """Handle the blocks that a job's function has left open in the running task."""
    for inner in job.client.guarding.enclosing()[::-1]:
        if inner is job:
            break
        if isinstance(inner, Claim):
            abandon(inner)


def warn_of_abandoned(claim: Claim) -> None:
    """Log that the task which entered a claim's block has ended without leaving it."""
    claim.client.warn(
        f"the task or job that entered {claim.title} has ended inside the block, so the release "
        "waits until the block is left or garbage-collected: close a generator that yields inside "
        "the block with contextlib.aclosing, or acquire outside the generator"
    )


class GcTrigger:
    """Forces garbage collections, at growing intervals, for as long as a claim is granted.

    The owner of the block must first drop all references to the ended task, because the task's
    traceback refers to the generator.
    """

    allowed_at = -math.inf
    """When this process may next force a collection."""

    def __init__(self, claim: Claim) -> None:
        self._claim, self._delay_s = claim, COLLECT_AFTER_S

    @property
    def done(self) -> bool:
        """Whether the claim has ended."""
        return not self._claim.is_granted

    def schedule(self) -> None:
        """Have the client's loop call `run_out`."""
        self._claim.client.expire_after(self, self._delay_s)

    def run_out(self) -> None:
        """Collect if that is allowed, and schedule the next attempt."""
        if gc.isenabled() and gc.get_threshold()[0]:  # a threshold of 0 also disables the collector
            now = real_time.monotonic()
            if now >= GcTrigger.allowed_at:
                GcTrigger.allowed_at = now + COLLECT_INTERVAL_S
                self._delay_s = max(2 * self._delay_s, COLLECT_INTERVAL_S)
                gc.collect()
        self.schedule()
