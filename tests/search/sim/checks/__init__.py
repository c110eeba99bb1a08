"""The simulator's checkers, one for each property.

A checker derives from `Checker`, overrides the hooks that it needs, and keeps its own state.
`Checker.fail` raises a `Violation` that names the checker and its rule.

`Checks` dispatches the hooks. It also builds a `Step` when a batch is first applied on any server.
`StateMachineSafety` checks that all servers commit the same entries, so the steps form the
cluster's single history, which most rules are about.

`catalogue.py` lists the checkers. Read `ledger.py` first, and then `consensus.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn

import attrs

from folkmoot.client.session.events import Event
from folkmoot.client.session.resources import Target
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Kind
from folkmoot.core.protocol.client_frames import decode_operations
from folkmoot.core.raft import Message, Ready, Write
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.state.multiplexer import Applied, Multiplexer
from tests.search.sim.every_primitive import PREFIX

if TYPE_CHECKING:
    from tests.search.sim.application import Ask, Call
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member
    from tests.search.sim.simulation import Simulation

NOT_COUNTED = frozenset({"sequence_gap", "overloaded", "session_expired", "result_expired"})
"""Error codes which show that this copy of a command had no effect, and consumed no sequence
number.
"""


class Violation(AssertionError):
    """A property does not hold."""


@attrs.frozen
class Done:
    """An applied command, which consumed its sequence number and has a value or an error."""

    index: int
    session: int
    sequence: int
    operation: list[Any]
    value: Any
    """The result, without the resource ID that is added when a command names its resource."""
    error: str
    """The error code, or "" on success."""
    resource: int
    kind: str = ""
    """The resource's type, or "" if the resource is unknown or no longer exists."""


@attrs.frozen
class Step:
    """One batch, applied for the first time on any server."""

    batch: Batch
    applied: Applied
    multiplexer: Multiplexer
    """The state after the batch, on the server that applied it first."""
    done: list[Done]
    events: dict[int, list[tuple[int, list[bytes]]]]
    """Session ID -> the (index, events) that this batch published to the session."""

    def is_followed(self, resource_id: int, *kinds: str) -> bool:
        """Return whether a resource exists, has one of these types, and can be modelled.

        Resources whose names start with `PREFIX` belong to other workloads, such as the random
        commands of `every_primitive.py`. Models of the main workload must skip them.
        """
        found = self.multiplexer.directory.resources.get(resource_id)
        return found is not None and found.type_name in kinds and not found.name.startswith(PREFIX)

    def ask(self, name: str, question: str, *, otherwise: Any) -> Any:
        """Run the query `question` on a resource, or return `otherwise` if it does not exist."""
        resource = self.multiplexer.directory.named(name)
        if resource is None:
            return otherwise
        return self.multiplexer.query(0, [resource.id, question, []], LOCAL)


@attrs.define(eq=False, slots=False)
class Checker:
    """The base of all checkers. Each hook's docstring says when the hook is called."""

    world: Simulation

    rule: ClassVar[str] = ""
    """The property in one sentence, with any section of the Raft dissertation or bug number."""

    def fail(self, text: str) -> NoReturn:
        """Report that the property does not hold."""
        raise Violation(f"{type(self).__name__}: {text}\n  rule: {self.rule}")

    def booted(self, member: Member, batches: list[Batch]) -> None:
        """A server has recovered its log and will run."""

    def met(self, member: Member, other: Member) -> None:
        """Two servers have accepted each other as members in a handshake."""

    def died(self, member: Member) -> None:
        """A server has crashed or stopped."""

    def heard(self, member: Member, message: Message, now: float) -> None:
        """Consensus has handled a message, at this time of the server's clock."""

    def confirming(self, member: Member, token: int) -> None:
        """Consensus has been asked for a read index."""

    def ready(self, member: Member, ready: Ready) -> None:
        """Raft has returned these effects, and none has been performed yet."""

    def turned(self, member: Member) -> None:
        """A server has finished one iteration of its event loop."""

    def written(self, member: Member, write: Write) -> None:
        """A write has reached the files. Its hard state is durable, but its batches may not be."""

    def synced(self, member: Member) -> None:
        """A server has synced its log, so all that it has written to the log is durable."""

    def installing(self, member: Member, index: int, term: int) -> None:
        """Raft has replaced its log with a snapshot up to `index`. The disk has not changed yet."""

    def went_over(self, member: Member) -> None:
        """A server has switched to the state from another server's snapshot."""

    def frozen(self, member: Member) -> None:
        """A server is about to freeze its current state for a snapshot."""

    def swept(self, member: Member) -> None:
        """A server has removed the files that it needs no more."""

    def committed(self, member: Member, index: int, entry: tuple[int, int]) -> None:
        """A server is the first to know that the log is committed up to `index`."""

    def applied(self, member: Member, batch: Batch, applied: Applied) -> None:
        """A server has applied a batch."""

    def step(self, step: Step) -> None:
        """A batch was applied for the first time on any server."""

    def asked(self, client: SimClient, ask: Ask) -> None:
        """An application begins a read."""

    def read(self, client: SimClient, ask: Ask) -> None:
        """An application has received the result or error of a read."""

    def answered(self, client: SimClient, call: Call) -> None:
        """An application has received the result or error of a command."""

    def lost(self, client: SimClient, call: Call) -> None:
        """A client has crashed with this command pending, so its outcome is unknown."""

    def event(self, client: SimClient, event: Event) -> None:
        """An event was delivered to an application."""

    def client_turned(self, client: SimClient) -> None:
        """A client has finished one iteration of its event loop."""

    def granted(self, client: SimClient, target: Target, token: int) -> None:
        """An application believes that it holds a lock or leads from now on."""

    def given_up(self, client: SimClient, target: Target) -> None:
        """An application no longer believes that it holds the lock or leads."""

    def left(self, client: SimClient, reason: str) -> None:
        """A client is closing a connection."""

    def settled(self, member: Member) -> None:
        """The healed cluster has caught up, and this server has no compaction or transfer left."""

    def rested(self, member: Member) -> None:
        """This server has compacted its whole log at the end of the run.

        Called after `settled`, and only if `options.compacts` is set.
        """

    def finished(self) -> None:
        """The cluster has recovered from all faults. Only `quiet_ending.py` may still follow."""


_HOOKS = [
    name
    for name, value in vars(Checker).items()
    if callable(value) and not name.startswith("_") and name != "fail"
]


class Checks:
    """Dispatches each hook to the checkers that override it."""

    def __init__(self, world: Simulation, kinds: list[type[Checker]]) -> None:
        self.world = world
        self.checkers = [kind(world) for kind in kinds]
        self.step_index = 0
        """The highest index that any server has applied."""
        self.sequences: dict[int, int] = {}
        """Session ID -> the sequence number of its last applied command."""
        self._wanted: dict[str, list[Callable[..., None]]] = {
            name: [
                getattr(checker, name)
                for checker in self.checkers
                if getattr(type(checker), name) is not getattr(Checker, name)
            ]
            for name in _HOOKS
        }
        for name in _HOOKS:
            if name not in vars(Checks):
                setattr(self, name, self._dispatcher(self._wanted[name]))

    @staticmethod
    def _dispatcher(wanted: list[Callable[..., None]]) -> Callable[..., None]:
        if len(wanted) == 1:
            return wanted[0]

        def dispatch(*args: Any) -> None:
            for hook in wanted:
                hook(*args)

        return dispatch

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., None]: ...

    # The most frequent hooks have explicit methods, because a call with `*args` costs twice as
    # much.

    def turned(self, member: Member) -> None:
        for hook in self._wanted["turned"]:
            hook(member)

    def heard(self, member: Member, message: Message, now: float) -> None:
        for hook in self._wanted["heard"]:
            hook(member, message, now)

    def ready(self, member: Member, ready: Ready) -> None:
        for hook in self._wanted["ready"]:
            hook(member, ready)

    def applied(self, member: Member, batch: Batch, applied: Applied) -> None:
        for hook in self._wanted["applied"]:
            hook(member, batch, applied)
        if batch.last_index > self.step_index:
            step = self._step(member.multiplexer, batch, applied)
            self.step_index = batch.last_index
            for hook in self._wanted["step"]:
                hook(step)

    def _step(self, multiplexer: Multiplexer, batch: Batch, applied: Applied) -> Step:
        operations: dict[tuple[int, int], list[Any]] = {}
        for group in batch.groups:
            if group.kind == Kind.COMMANDS:
                session, first, _, _ = COMMANDS_HEADER.unpack_from(group.payload)
                for sequence, operation in enumerate(decode_operations(group.payload), first):
                    operations.setdefault((session, sequence), operation)
        done: list[Done] = []
        for results in applied.results:
            codes = {error[0]: error[1] for error in results.errors or ()}
            first_index = results.index - len(results.values) + 1
            for at, value in enumerate(results.values):
                session, sequence = results.session_id, results.first_sequence + at
                code = codes.get(at, "")
                if sequence != self.sequences.get(session, 0) + 1 or code in NOT_COUNTED:
                    continue
                self.sequences[session] = sequence
                operation = operations[session, sequence]
                resource = operation[0]
                if type(resource) is list:
                    resource = 0 if code else value[0]
                    value = None if code else value[1]
                found = multiplexer.directory.resources.get(resource)
                kind = "" if found is None else found.type_name
                head = first_index + at, session, sequence
                done.append(Done(*head, operation, value, code, resource, kind))
        before, sessions = batch.first_index - 1, multiplexer.sessions
        events = {
            session_id: [(index, events) for index, _, events in session.events.after(before)]
            for session_id in applied.dirty
            if (session := sessions.get(session_id)) is not None
        }
        return Step(batch, applied, multiplexer, done, events)
