"""Tracks state machine failures: the known faults that a replay must reproduce, and the resources
that failed in the current batch.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from folkmoot.core.protocol.fault_record import Fault, bounded
from folkmoot.core.state.machine_faults import KnownFault, changed, check_cause
from folkmoot.core.state.resources.resource import Resource


class FaultLog:
    """Makes a replay fail where the first run failed, and detects failures that are new."""

    __slots__ = ("_earlier", "_settled", "known")

    def __init__(self) -> None:
        self.known: dict[tuple[int, int], Fault] = {}
        """Faults that are still to be reproduced, sorted by their key: (log index, resource ID)."""
        self._settled = 0
        self._earlier: Container[tuple[int, int]] = ()

    def add_known(self, faults: Mapping[tuple[int, int], Fault]) -> None:
        """Add faults to reproduce."""
        self.known = dict(sorted({**self.known, **faults}.items()))

    def expect(self, settled: int, earlier: Container[tuple[int, int]]) -> None:
        """Declare where machines may fail while the entries up to index `settled` are replayed.

        `earlier` contains those (log index, resource ID) pairs. Any other new failure in these
        entries means that a machine's code has changed, and stops the server.
        """
        self._settled, self._earlier = settled, earlier

    def raise_if_known(self, index: int, resource: Resource, call: str) -> None:
        """Raise KnownFault if the call that is about to be made is known to fail."""
        fault = self.known.get((index, resource.id))
        if fault is not None and fault.call == bounded(call):
            raise KnownFault(fault)

    def fault_for(
        self, index: int, resource: Resource, call: str, error: BaseException, what: str
    ) -> Fault:
        """Return the replicated record of a machine's exception.

        Raises MachineFault, which stops this server, if other servers may not have had the error,
        or if the entry succeeded before and the machine's code must therefore have changed.
        """
        where = resource.describe()
        check_cause(index, resource.id, where, call, error)
        if isinstance(error, KnownFault):
            return error.fault
        fault = Fault.of(index, resource.id, call, what or f"raised {type(error).__name__}")
        if index <= self._settled and (index, resource.id) not in self._earlier:
            raise changed(where, fault, error) from error
        return fault
