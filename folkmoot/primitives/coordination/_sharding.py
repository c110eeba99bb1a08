"""The loop behind `Membership.own()`, which the async and blocking APIs share.

Each shard has an election, and a member campaigns in those of its share. The elections alone keep
two owners apart, so the rest only has to give every shard a candidate.

The shares cover all shards only if every member of the group passes the same set. Members therefore
also campaign in one more election, the *roster*, with a digest of their set. Its leader has no
role. If the roster shows that a member has another set or none, those with equal sets divide that
set among themselves too, and each *adopts* the shards of its part that it finds without an owner.

Members of all releases must agree on the elections' names and values.
"""

# ruff: noqa: SLF001 - it works with the internals of a membership and its elections

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import anyio

from folkmoot.client.background import BackgroundRetry, report_end
from folkmoot.client.session.resources import check_name
from folkmoot.client.session.retry import slower
from folkmoot.core.errors import FolkmootError, LimitExceeded, ResourceDeleted, UsageError
from folkmoot.core.state.contract.signature import signature_of
from folkmoot.core.types import Consistency
from folkmoot.primitives.coordination._assignment import Assignment
from folkmoot.primitives.coordination._candidacy import Candidacy
from folkmoot.primitives.coordination._ephemeral_entry import LOOK_S, EphemeralEntry
from folkmoot.primitives.coordination.election import Election, Term, _awaiting
from folkmoot.primitives.maps.map import Map
from folkmoot.primitives.maps.map_types import Changed
from folkmoot.primitives.maps.map_watch import MapChange
from folkmoot.primitives.watching.callbacks import Loop, check_callback
from folkmoot.primitives.watching.watch import Resync, Watch
from folkmoot.runtime import real_time
from folkmoot.runtime.backend import IN_CALLBACK
from folkmoot.runtime.wakeup import Wakeup

if TYPE_CHECKING:
    from folkmoot.client.client import Client, ResourceHandle

SHARDS_MAX = 10_000
_SETTLE_S = 0.5
"""How long the members get to act on a change, before a shard without an owner is adopted."""
_SURVEY_S = 4.0
"""The longest interval between two searches for such shards, while the members' sets differ."""
_READERS = 32
"""The number of elections that one search reads at a time."""


def roster_name(group: str) -> str:
    """Return the name of a group's roster."""
    return f"{group}/shards"


def election_name(group: str, shard: str) -> str:
    """Return the name of a shard's election."""
    return f"{roster_name(group)}/" + shard  # an enum member would format as its name


def check_arguments(member: EphemeralEntry[Any], function: Callable[..., object]) -> None:
    """Raise UsageError unless `member` is in its group, and `function` suits `own()`."""
    if member._has_left:
        raise UsageError(f"{member!r} has not joined, or has left: call own() in the join() block")
    if not callable(function):
        raise UsageError(f"{function!r} is not callable: pass own() the function itself")
    try:
        signature_of(function, follow_wrapped=False).bind("shard", "term")
    except ValueError:
        pass  # some built-in functions have no signature
    except TypeError as error:
        raise UsageError(f"{function!r} must accept a shard and its term: {error}") from None
    check_callback(partial(function, "shard"))


class ShardSet(NamedTuple):
    """The valid shards that a member has passed."""

    names: frozenset[str]
    digest: str

    @classmethod
    def of(cls, shards: Iterable[str], group: ResourceHandle) -> ShardSet:
        """Check the argument of `own()` or `replace()`. Safe from any thread."""
        if isinstance(shards, str | bytes) or not isinstance(shards, Iterable):
            raise UsageError(f"shards={shards!r:.80} is not a collection: pass a list of names")
        names = list(islice(shards, SHARDS_MAX + 1))
        if len(names) > SHARDS_MAX:
            raise LimitExceeded(
                f"group {group.name!r} was given over {SHARDS_MAX} shards: use fewer, larger ones"
            )
        for name in names:
            if not isinstance(name, str) or not name:  # type: ignore[redundant-expr]
                raise UsageError(f"shard {name!r:.80} is not a name: pass a non-empty string")
            check_name(election_name(group.name, name), group.client.limits.name_bytes_max)
        listing = "".join(f"{len(name)}:" + name for name in sorted(set(names)))
        return cls(frozenset(names), blake2b(listing.encode(), digest_size=16).hexdigest())

    def roster_value(self, member: str) -> str:
        """Return the value with which a member that has this set campaigns in the roster."""
        return f"{self.digest} {member}"


class Seat(NamedTuple):
    """An election in which the member campaigns, with the value that it publishes there."""

    shard: str | None
    """None for the roster."""
    value: str


Run = Callable[[], Awaitable[None]]
NewCampaign = Callable[[str, Election[str], str], tuple[Candidacy[Term[str]], Run]]
"""Takes a shard, its election and the value. Returns a candidate, and a function that runs it."""


def campaign_in_task(
    function: Callable[[str, Term[str]], object] | None,
    shard: str,
    election: Election[str],
    value: str,
) -> tuple[Candidacy[Term[str]], Run]:
    """Prepare a campaign whose function runs in the event loop. See `NewCampaign`."""
    candidacy = Candidacy[Term[str]](election)
    lead = _awaiting(function and partial(function, shard))

    async def run() -> None:
        # `Sharding.stop` ends it. A cancelled task group would interrupt the function's cleanup.
        with anyio.CancelScope(shield=True):
            await candidacy.run(election._nominate(value, 0, None), lead, _awaiting(None))

    return candidacy, run


class Sharding(Loop):
    """One member's campaigns for its shards. Only the event loop modifies it.

    - A seat stays in `_seats` until its function has returned, so no function overlaps itself.
    - `_adopted` is empty soon after all members have the same set.
    """

    def __init__(self, member: EphemeralEntry[Any], shards: ShardSet) -> None:
        super().__init__(f"the ownership of shards by {member!r}")
        self.shards = shards
        self._member, self._group, self._client = member, member._resource, member._resource.client
        self._members: set[str] = set()
        self._wanted: set[Seat] = set()
        self._adopted: set[str] = set()
        self._seats: dict[Seat, Candidacy[Term[str]] | None] = {}
        """The candidate of each seat that has a task, or None until that task has created one."""
        self._given_up: set[Seat] = set()
        """The seats whose current candidates were told to stop."""
        self._wakeups: list[Wakeup] = []
        self._helpers: anyio.CancelScope | None = None

    @property
    def owned(self) -> list[str]:
        """The shards whose terms are held, in order. Safe from any thread."""
        return sorted(
            seat.shard
            for seat, candidacy in self._seats.copy().items()
            if seat.shard and candidacy and candidacy.term and candidacy.term.held
        )

    @property
    def state(self) -> str:
        """The state as text, for a `repr`."""
        if self.error is not None:
            return f"ended by {type(self.error).__name__}"
        return "closed" if self.is_closed else f"{len(self.owned)} of {len(self.shards.names)}"

    def review(self) -> None:
        """Act on a change of the members or of `shards`."""
        for wakeup in self._wakeups:
            wakeup.set()

    def stop(self) -> None:
        """Begin to give up all shards, without waiting. Idempotent."""
        self.is_closed = True
        self._keep_only(set())
        if self._helpers is not None:
            self._helpers.cancel()

    def stop_without_cleanup(self) -> None:
        """Like `stop`, but cancel the functions at every `await`."""
        self.stop()
        for candidacy in filter(None, self._seats.values()):
            candidacy.stop_without_cleanup()

    async def run(self, new_campaign: NewCampaign) -> None:
        """Own shards until stopped or ended by an error. Return once all functions have."""
        IN_CALLBACK.set(True)
        self.calls.begin()
        self._new_campaign = new_campaign
        self._plan_due, self._survey_due = self._wakeups = [Wakeup(), Wakeup()]
        self._member._loops.add(self)
        try:
            async with anyio.create_task_group() as self._seat_tasks:
                if not (self.is_closed or self._member._has_left):
                    await self._run_helpers()
        finally:
            self.stop()
            self._member._loops.discard(self)

    async def _run_helpers(self) -> None:
        async with anyio.create_task_group() as tasks:
            self._helpers = tasks.cancel_scope
            for helper in (
                self._follow_members,
                partial(self._follow_roster, Election.watch),
                partial(self._follow_roster, Election.watch_candidates),
                self._plan,
                self._survey,
            ):
                tasks.start_soon(self._keep_running, helper)

    async def _keep_running(self, helper: Run) -> None:
        """Repeat a helper after each error that can pass. Any other ends the ownership."""
        retry = BackgroundRetry(self._client, f"{self.title} is not updating")
        try:
            while True:
                try:
                    await helper()
                except FolkmootError as error:
                    if not isinstance(error, ResourceDeleted) or self._group.target.deleted:
                        await retry.after(error)
                    self.review()
        except Exception as error:  # noqa: BLE001 - it is logged and stored
            if not self.is_closed:
                self.error = report_end(self._client, self.title, error)
        finally:
            self.stop()

    async def _follow_members(self) -> None:
        async with Map[bytes](self._group, codec="bytes").watch(initial=True) as changes:
            async for change in changes:
                self._note(change)

    def _note(self, change: MapChange[bytes]) -> None:
        if isinstance(change, Resync):
            self._members = set(change.snapshot)
        elif not isinstance(change, Changed):
            self._members.discard(change.key)
        elif change.key not in self._members:
            self._members.add(change.key)
        elif change.key != self._member.name:
            return  # only its value has changed
        self.review()

    async def _follow_roster(self, watch: Callable[..., Watch[Any]]) -> None:
        async with watch(self._election(None), initial=True) as changes:
            async for _ in changes:
                self._survey_due.set()

    async def _plan(self) -> None:
        """Keep a campaign running for each shard of the share, and each adopted one."""
        while True:
            shards, name, wanted = self.shards, self._member.name, set()
            if is_listed := self._member.is_listed:
                mine = await self._share(self._members, shards) | (self._adopted & shards.names)
                wanted = {Seat(None, shards.roster_value(name)), *(Seat(one, name) for one in mine)}
            elif (leased := self._member._leased) and leased.lease.ending:
                raise leased.lease.error()
            self._keep_only(wanted)
            for seat in sorted(self._wanted - self._seats.keys(), key=lambda one: one.shard or ""):
                self._seats[seat] = None
                self._seat_tasks.start_soon(self._occupy, seat)
            # No event reports that a member counts as listed again, as after its lease's renewal.
            await self._plan_due.wait(None if is_listed else LOOK_S)

    def _keep_only(self, seats: set[Seat]) -> None:
        self._wanted = set() if self.is_closed else seats
        for seat, candidacy in self._seats.items():
            if candidacy and not (seat in self._wanted or seat in self._given_up):
                self._given_up.add(seat)
                candidacy.stop()

    async def _share(self, members: Iterable[str], shards: ShardSet) -> set[str]:
        shares = await Assignment(sorted(members), shards.names).finish_in_steps()
        return set(shares.get(self._member.name, ()))

    async def _occupy(self, seat: Seat) -> None:
        """Campaign for as long as a seat is wanted, also if its election is deleted."""
        delay_s = 0.0
        try:
            while seat in self._wanted:
                if await self._campaign(seat):
                    await self._pause(seat, delay_s := slower(delay_s))
        except Exception as error:  # noqa: BLE001 - it is logged and stored
            self.error = self.error or report_end(self._client, self.title, error)
            self.stop()
        finally:
            del self._seats[seat]
            self._given_up.discard(seat)

    async def _campaign(self, seat: Seat) -> bool:
        """Run one campaign to its end. Return whether it failed, and should be repeated."""
        new = self._new_campaign if seat.shard else partial(campaign_in_task, None)
        candidacy, run = new(seat.shard or "", self._election(seat.shard), seat.value)
        self._seats[seat], candidacy.calls = candidacy, self.calls
        self._given_up.discard(seat)
        try:
            await run()
        finally:
            # `sys.exit()` ends the ownership, as it ends a campaign.
            if isinstance(getattr(candidacy.error, "__cause__", None), SystemExit):
                self.error = candidacy.error
                self.stop()
        if candidacy.error is None and seat not in self._given_up:
            self.stop()  # the client is closing, or this process is a reloader's parent
        return candidacy.error is not None

    async def _pause(self, seat: Seat, delay_s: float) -> None:
        until = self._client.now() + delay_s
        while seat in self._wanted and self._client.now() < until:
            await real_time.sleep(LOOK_S)

    async def _survey(self) -> None:
        """Adopt the shards that have no owner because the members' sets differ."""
        delay_s: float | None = None
        while True:
            if await self._survey_due.wait(delay_s) or delay_s is None:
                await real_time.sleep(delay_s := _SETTLE_S)
            part = await self._part_among_equals()
            self._adopt(self._adopted & part)
            unknown = part - self._adopted - {seat.shard for seat in self._wanted}
            self._adopt(self._adopted | await self._vacant(sorted(unknown)))
            delay_s = min(2 * delay_s, _SURVEY_S) if part else None

    def _adopt(self, shards: set[str]) -> None:
        if shards != self._adopted:
            self._adopted = shards
            self._plan_due.set()

    async def _part_among_equals(self) -> set[str]:
        """Return this member's share among those with the same set, unless all members have it."""
        roster, shards = await self._election(None).describe(), self.shards
        values = {str(one.value) for one in (roster.leader, *roster.candidates) if one}
        values.add(shards.roster_value(self._member.name))
        equals = {name for name in self._members if shards.roster_value(name) in values}
        return set() if equals == self._members else await self._share(equals, shards)

    async def _vacant(self, shards: list[str]) -> set[str]:
        vacant, unread = set(), iter(shards)

        async def read() -> None:
            for shard in unread:
                # The campaign reports a lasting error, and a needless one only waits.
                leader = None
                with suppress(FolkmootError):
                    leader = await self._election(shard).leader(consistency=Consistency.SEQUENTIAL)
                if leader is None:
                    vacant.add(shard)

        async with anyio.create_task_group() as tasks:
            for _ in shards[:_READERS]:
                tasks.start_soon(read)
        return vacant

    def _election(self, shard: str | None) -> Election[str]:
        group = self._group.name
        name = roster_name(group) if shard is None else election_name(group, shard)
        return Election(cast("Client", self._client).resource(name, "election"))
