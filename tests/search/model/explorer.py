"""A search of all the states in a scope.

The network is the set of all messages ever sent. Any of them may be received at any later step, or
never, which covers loss, delay, duplication, reordering and partitions.

A state's *options* are a bit set, with one bit for each sent message and for each remaining use of
a limited action. More options only ever allow more steps, which justifies two reductions:

- A state is skipped if the same servers and history were reached with a superset of its options.
- A reply that leaves its sender unchanged is sent at once, instead of at each possible moment.

States with lower terms and shorter logs are visited first. Most paths to a state are then known
before it is visited, so it is rarely visited again with more options.

Equal server states share one `Local`, so the real code runs only once for each state and input.
"""

from __future__ import annotations

import functools
import heapq
import itertools
import pickle  # noqa: TID251 - only copies objects within this process
from collections.abc import Hashable, Iterator
from typing import NamedTuple

import attrs

from tests.search.model.execution import Execution, shorten, take
from tests.search.model.properties import History, View, Violation
from tests.search.model.scopes import SERVERS, Action, Scope
from tests.search.model.server import Server, Step, fingerprint

STATES_MAX = 2_000_000
"""A search is unfinished if it needs more states than this."""


@attrs.frozen
class Result:
    states: int
    is_finished: bool
    milestones: set[str]
    violation: Violation | None = None
    trace: list[str] = attrs.Factory(list)


@attrs.define(eq=False)
class Local:
    """One state of one server, and the results of the steps that were tried in it."""

    pickled: bytes
    view: int
    progress: int
    """A number that few steps lower. It affects only the order of the search."""
    own_steps: list[Step]
    own_moves: list[Move] | None = None
    tried: int = 0
    """The messages whose effect in this state is known."""
    changes: dict[int, Move] = attrs.Factory(dict)
    """By a message's bit, its move if that has more effects than a reply."""
    replies: dict[int, int] = attrs.Factory(dict)
    """By a set of replies, the messages whose only effect is to cause them."""


class Move(NamedTuple):
    """A step and its result."""

    step: Step
    target: Local
    sent: int = 0
    budget: int = 0
    """The options of which the step uses up one, or 0 if it is not limited."""
    is_visible: bool = True
    """Whether the step changes anything that the properties depend on."""
    reads: tuple[tuple[int, int], ...] = ()
    failure: Violation | None = None


class State(NamedTuple):
    servers: tuple[Local, ...]
    history: int
    options: int
    parent: State | None = None
    move: Move | None = None


class Numbering(list):
    """A list of distinct values, whose positions are cheaper to hash than the values."""

    def __init__(self) -> None:
        self._positions: dict[Hashable, int] = {}

    def number(self, value: Hashable) -> int:
        if value not in self._positions:
            self._positions[value] = len(self)
            self.append(value)
        return self._positions[value]


class Explorer:
    """One search of one scope."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._locals: dict[Hashable, Local] = {}
        self._views, self._histories, self._options = Numbering(), Numbering(), Numbering()
        self._budgets = {
            action: sum(1 << self._options.number((action, use)) for use in range(count))
            for action, count in scope.budgets.items()
        }
        self._all_budgets = sum(self._budgets.values())
        self._inboxes = [0 for _ in SERVERS]
        """For each server, the options that are messages to it."""
        self._milestones: set[str] = set()
        self._check = functools.cache(self._check)
        self._seen: dict[tuple[tuple[Local, ...], int], list[int]] = {}
        """For each (servers, history), the options with which it was reached, without subsets."""
        self._queue: list[tuple[int, int, int, State]] = []
        self._arrivals = itertools.count()

    def run(self, states_max: int = STATES_MAX) -> Result:
        start = Execution(self._scope)
        servers = tuple(map(self._local, start.servers.values()))
        self._add(servers, self._histories.number(start.history), self._all_budgets)
        count = 0
        while self._queue:
            state = heapq.heappop(self._queue)[-1]
            if state.options not in self._seen[state.servers, state.history]:
                continue  # it has since been reached with more options
            if count == states_max:
                return Result(count, False, self._milestones)
            count += 1
            for position, local in enumerate(state.servers):
                for move in self._moves(local, state.options):
                    try:
                        self._follow(state, position, move)
                    except Violation as violation:
                        steps = [*map(str, self._steps_to(state)), str(move.step)]
                        trace = shorten(self._scope, steps, violation.name)
                        return Result(count, False, self._milestones, violation, trace)
        return Result(count, True, self._milestones)

    def views_reached(self) -> set[tuple[tuple[View, ...], History]]:
        return {
            (tuple(self._views[one.view] for one in servers), self._histories[history])
            for servers, history in self._seen
        }

    # -- the whole cluster ---------------------------------------------------------------------

    def _follow(self, state: State, position: int, move: Move) -> None:
        servers, history, options, _, _ = state
        if move.budget:
            remaining = options & move.budget
            if not remaining:
                return
            options ^= remaining & -remaining  # clear the lowest bit
        servers = (*servers[:position], move.target, *servers[position + 1 :])
        if move.is_visible:
            if move.step.action is Action.READ:
                if move.step.argument != len(self._histories[history].read_floors):
                    return
                history = self._histories.number(self._histories[history].with_read())
            if move.failure is not None:
                raise move.failure
            history = self._check(history, move.reads, *[one.view for one in servers])
        self._add(servers, history, options | move.sent, state, move)

    def _check(self, history: int, reads: tuple[tuple[int, int], ...], *views: int) -> int:
        by_server = {server: self._views[one] for server, one in zip(SERVERS, views, strict=True)}
        return self._histories.number(self._histories[history].after(by_server, reads))

    def _add(self, servers: tuple[Local, ...], history: int, options: int, *origin) -> None:
        known = self._seen.setdefault((servers, history), [])
        for other in known:
            if options | other == other:
                return
        options = self._with_replies(servers, options)
        known[:] = [options, *[other for other in known if options | other != options]]
        progress = (
            sum([one.progress for one in servers]) - (options & self._all_budgets).bit_count()
        )
        state = State(servers, history, options, *origin)
        heapq.heappush(self._queue, (progress, -options.bit_count(), next(self._arrivals), state))

    def _with_replies(self, servers: tuple[Local, ...], options: int) -> int:
        """Add every reply that a server can send without changing its state."""
        before = None
        while options != before:
            before = options
            for position, local in enumerate(servers):
                if untried := options & self._inboxes[position] & ~local.tried:
                    self._try_messages(local, untried)
                for sent, causes in local.replies.items():
                    if causes & options:
                        options |= sent
        return options

    def _steps_to(self, state: State) -> Iterator[Step]:
        """Yield the steps from the initial state, including the replies that were sent at once."""
        if state.parent is None:
            return
        yield from self._steps_to(state.parent)
        yield state.move.step
        options = state.parent.options | state.move.sent
        while state.options & ~options:
            for local in state.servers:
                for sent, causes in local.replies.items():
                    if causes & options and sent & ~options:
                        yield self._options[(causes & options).bit_length() - 1]
                        options |= sent

    # -- one server ----------------------------------------------------------------------------

    def _local(self, server: Server) -> Local:
        key = fingerprint(server)
        if (local := self._locals.get(key)) is None:
            view, steps = server.view(), server.own_steps(self._scope)
            progress = 100 * view.term + len(view.log) + len(view.stored) + view.commit_index
            local = Local(pickle.dumps(server), self._views.number(view), progress, steps)
            self._locals[key] = local
        return local

    def _moves(self, local: Local, options: int) -> list[Move]:
        if local.own_moves is None:
            local.own_moves = [move for one in local.own_steps if (move := self._move(local, one))]
        return [move for bit, move in local.changes.items() if bit & options] + local.own_moves

    def _try_messages(self, local: Local, messages: int) -> None:
        local.tried |= messages
        while messages:
            number = messages.bit_length() - 1
            messages ^= (bit := 1 << number)
            if (move := self._move(local, self._options[number])) is None:
                continue
            if move.target is not local or move.is_visible or move.budget:
                local.changes[bit] = move
            elif move.sent:
                local.replies[move.sent] = local.replies.get(move.sent, 0) | bit

    def _move(self, local: Local, step: Step) -> Move | None:
        """Run the real code. Return None if the scope excludes the step or the term after it."""
        if self._budgets.get(step.action) == 0:
            return None
        server, budget = pickle.loads(local.pickled), self._budgets.get(step.action, 0)
        try:
            output = take(server, step)
        except Violation as failure:
            return Move(step, local, budget=budget, failure=failure)
        if server.raft.term > len(self._scope.candidates):
            return None
        if step.action in (Action.RECEIVE, Action.SYNC):  # other steps may exceed the bounds
            self._milestones |= output.milestones
        sent = 0
        for delivery in output.deliveries:
            bit = 1 << self._options.number(delivery)
            self._inboxes[SERVERS.index(delivery.server)] |= bit
            sent |= bit
        target = self._local(server)
        is_visible = target.view != local.view or step.action is Action.READ or bool(output.reads)
        return Move(step, target, sent, budget, is_visible, output.reads)
