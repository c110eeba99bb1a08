"""The directory: which names there are, and the machine behind each.

Pure: no I/O, no clock, no randomness. Part of the replicated state, and itself a machine: what is
said to the resource id 0 is said to the directory.

Opening. An operation may name its resource by `[name, type, type version, configuration]`: that
opens it, or creates it with this entry's index as its id, and does the operation, in one entry.
`open` does so without an operation. A name has one type for as long as it exists; another type is
refused, naming both. Another configuration is no error: the first one holds, and the answer's note
says where they differ.

AN OPERATION THAT FAILS CHANGES NOTHING: it neither creates nor opens its resource, so its error
tells no id; the client names the resource by name again next time.

Leaving. `close` gives up what the session has in a resource, as if the session had ended there.
`delete` ends the resource for all clients; those that have it open are told by a "deleted" event.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics.audit import DENIED
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    LimitExceeded,
    PermissionDenied,
    ResourceDeleted,
    ResourceTypeError,
    StorageFull,
)
from folkmoot.core.protocol.client_frames import DIRECTORY, EXISTING, TOGETHER_MAX
from folkmoot.core.protocol.codec_record import CODEC_KEY, check_codec_name, claim_in, without_claim
from folkmoot.core.protocol.confirmation import CONFIRMATION_LEVEL
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.levels import Shapes
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.state.access.authorizer import Authorizer
from folkmoot.core.state.access.policy import CLIENT
from folkmoot.core.state.access.quotas import Quotas
from folkmoot.core.state.access.usage import stored_bytes
from folkmoot.core.state.codecs import CodecRecords
from folkmoot.core.state.context import EntryContext, ReadContext
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.deadlock import NAMED_MAX, BlockedTask, Claim, Place, deadlock
from folkmoot.core.state.leases.commands import LeaseCommands
from folkmoot.core.state.leases.table import Lease
from folkmoot.core.state.level_rules import LevelRules
from folkmoot.core.state.machine import (
    Machine,
    Registry,
    command,
    declared_action,
    for_anybody,
    frees,
    needs,
    needs_level,
    operates,
    query,
)
from folkmoot.core.state.machine_faults import BrokenMachine, FailingName, broken
from folkmoot.core.state.resource import Resource
from folkmoot.core.state.resource_types import ResourceTypes
from folkmoot.core.state.sessions import Session, SessionTable, hash_secret
from folkmoot.core.state.signature import Between, Count, Milliseconds, Request, Size
from folkmoot.core.state.work_budget import BATCH_WORK_MAX, HOOK_WORK
from folkmoot.core.util.sharded_dict import PLAIN_MAX, sharded
from folkmoot.core.util.sorted_keys import SortedKeys
from folkmoot.transport.codec import pack

if TYPE_CHECKING:
    from folkmoot.core.state.snapshot_freeze import Changes

T = TypeVar("T")
LISTED_CHARACTERS_MAX = 100_000
"""In the answer of `blocked_tasks`."""
LIST_MAX = 1000
"""Resources on one page of `list`."""
TOGETHER = "together"
"""The command that marks several others."""
REFUSALS = frozenset({"refuse", "no_room", "deny"})
"""Commands that stand in the log for others, and raise why those were not taken."""
_NONE: Mapping[int, Resource] = {}
FREEING_MAX = 1000
"""Resources that a session may have open and open a further one while there is no room."""
OFFERED_MAX = 1000
"""Resources in which a session may leave what it holds to another one."""
OFFERED_MAX_MS = 600_000
"""It waits no longer for that one."""
OPENED_MAX = 100_000
"""Resources that a session may have open. All of them hear so when it ends."""
LEASE_OPENED_MIN = 8
"""A lease with more resources open than this leaves those in which it owns nothing."""
AHEAD_MAX = 100_000
"""A deletion waits for so many entries at most: a machine may want to stay for ever."""
SEARCH_WORK_MAX = 20_000
"""The work (see BATCH_WORK_MAX) after which the search for a deadlock is given up."""
WALK_WORK_MAX = 500
"""What it counts at most that a machine goes through its claims: 1 for each KiB that it stores."""
CONSTRUCTOR = "__init__()"
"""The call that fails where a machine refuses its configuration."""
DIFFERENCES_MAX = 10
"""So many settings are named where a resource is opened with others than it was made with."""

Row = tuple[str, int, str, int, dict[str, Any], int, *tuple[str, ...]]
"""A resource: name, id, type, version, configuration, and how many sessions have it open. For a
broken one it says behind these why it is.
"""
# Spelt out here, because inside the class `list` is the query.
_Rows = list[Row]
_Ids = list[int]
_Plain = list[Any]
_Records = list[bytes]
_Claims = list[Annotated[list[int], Count(2)]]
_Names = list[str]
_BlockedRows = list[tuple[int, str, _Names, _Names]]


class _NoRoom(CommandError):
    """StorageFull as the answer of an entry."""

    code = StorageFull.code


class Directory(LeaseCommands):
    """All named resources, by id and by name.

    - `resources` and `_by_name` hold the same objects; ids rise in the order of creation.
    - `_names` are the names in order.
    """

    type_name = "directory"

    def __init__(
        self,
        registry: Registry,
        limits: LimitsConfig,
        sessions: SessionTable,
        deadlines: Deadlines,
        changes: Changes,
    ) -> None:
        self.resources: dict[int, Resource] = {}
        self.broken: dict[int, Resource] = {}
        """Those of them that are broken."""
        self.itself = Resource(DIRECTORY, "", self.type_name, 1, {}, 0, self)
        self.types = ResourceTypes(registry, limits)
        self.level_rules = LevelRules({**registry.machines, self.type_name: Directory})
        self.authorizer = Authorizer(self, sessions)
        self.quotas = Quotas(self, sessions, changes)
        self.codecs = CodecRecords(self.itself, sessions, changes)
        self._limits = limits
        self._sessions = sessions
        self._deadlines = deadlines
        self._changes = changes
        self._by_name: MutableMapping[str, Resource] = {}
        self._names = SortedKeys[str]()

    @command
    @needs("create")
    def open(
        self,
        context: EntryContext,
        name: str,
        type_name: str,
        version: int,
        config: dict[str, object],
    ) -> _Plain:
        """Open or create a resource; return [id, None, note], as an operation by name does."""
        resource, note = self.resolve(name, type_name, version, config)
        self.check_open(resource, self._session(context))
        if resource is None:
            resource = self.make(context, name, type_name, version, config)
            self.add(resource)
        elif resource.fault is not None:
            raise broken(resource.describe(), resource.fault)
        self.mark_open(resource, context.session)
        return [resource.id, None, note]

    @command
    @frees
    @for_anybody
    def close(self, context: EntryContext, ids: Annotated[_Ids, Count(1)]) -> _Ids | None:
        """Leave the resources with these ids; passes over what the session has not open. Return
        those that stay open, if any, as there is something in them that goes with the session.
        """
        session, kept = self._session(context), _Ids()
        self._changes.touch_session(session)
        for resource_id in sorted(set(ids)):
            resource = session.opened.get(resource_id)
            if resource is None:
                continue
            if context.call_hook(resource, "keeps_open", session.id):
                kept.append(resource_id)
                continue
            self._leave(context, session, resource)
        return kept or None

    @command
    @frees
    @needs("delete")
    def delete(self, context: EntryContext, resource_id: int) -> int | None:
        """Delete a resource and all that is in it; tell the sessions that have it open.

        While its fencing tokens are ahead of the log, the next resource of that name would draw
        lower ones. Then nothing is done, and the answer is how many more entries it takes.
        """
        resource = self.resources.get(resource_id)
        if resource is None:
            raise deleted(resource_id)
        if resource.fault is None and not context.is_first_release:
            ahead = context.ask(resource, "stays_until", answer=int) - context.index
            if 0 < ahead <= AHEAD_MAX or resource.fault is not None:
                return max(ahead, 1)
        context.publish_for(resource, sorted(resource.sessions), "deleted")
        context.note_for(resource, "deleted", context.session)
        context.audit("deleted", name=resource.name)
        if resource.by_entries:
            self._changes.ledger.deleted.append(resource_id)
        context.budget.count_work(self._deadlines.count(resource_id))
        context.provisional.forget_resource(resource_id)
        self.remove(resource)
        return None

    @command
    @needs("write")
    def set_codec(
        self, context: EntryContext, resource_id: int, codec: Annotated[str, Size(32)]
    ) -> None:
        """Replace a resource's codec record. An empty name removes it."""
        resource = self.resources.get(resource_id)
        if resource is None:
            raise deleted(resource_id)
        check_codec_name(codec)
        self.codecs.set(context, resource, codec)

    @command
    @frees
    @for_anybody
    @needs_level(CONFIRMATION_LEVEL)
    def confirm_grant(self, context: EntryContext, resource_id: int, request: int) -> None:
        """Give a provisional grant its owner's lifetime (see core/state/provisional.py).

        The caller passes the grant as the fence, so this fails if it was dropped first.
        """
        owner = context.session if context.lease is None else context.lease.id
        context.provisional.forget((resource_id, owner, request))

    @command
    @frees
    @for_anybody
    def choice_over(self, context: EntryContext, choice: Request) -> None:
        """Forget a choice: the session has withdrawn all other requests (see
        core/protocol/choice.py).
        """
        session = self._session(context)
        session.choices.pop(choice, None)

    @command
    @frees
    @for_anybody
    def offer(
        self,
        context: EntryContext,
        secret_hash: Annotated[bytes, Size(32, 32)],
        within_ms: Milliseconds,
        ids: Annotated[_Ids, Count(OFFERED_MAX)],
    ) -> None:
        """Let whoever knows a secret take over what the session holds in these resources. It lives
        for so long without a sign of life, and leaves all others: up to a thousand now.
        """
        session = self._session(context)
        self._changes.touch_session(session)
        kept = [one for one in dict.fromkeys([*ids, *session.taken]) if one in session.opened]
        for resource_id in _within_budget(
            context, sorted(session.opened.keys() - kept)[:OFFERED_MAX]
        ):
            self._leave(context, session, session.opened[resource_id])
        for resource_id in _within_budget(context, kept if session.heir is None else []):
            context.call_hook(session.opened[resource_id], "session_offered", session.id)
        session.heir = secret_hash, tuple(kept)
        self._sessions.drop_witness(session)  # the offer must outlive the process
        session.timeout_ms = max(session.timeout_ms, min(within_ms, OFFERED_MAX_MS))

    @command
    @frees
    @for_anybody
    def take_over(
        self,
        context: EntryContext,
        session_id: Request,
        secret: Annotated[bytes, Size(64)],
        within_ms: Milliseconds,
    ) -> _Names:
        """Give the session what another one has offered, which ends; return the resources' names.

        What no task asks for within that time is free then. Nothing happens where nothing is
        offered, or not for this secret.
        """
        session, old = self._session(context), self._sessions.get(session_id)
        if old is None or old is session or old.heir is None or old.heir[0] != hash_secret(secret):
            return []
        if old.identity != session.identity:
            raise PermissionDenied("this offer is another identity's: take it over as the same one")
        found = [old.opened[one] for one in dict.fromkeys(old.heir[1]) if one in old.opened]
        if len(session.opened) + len(found) > OPENED_MAX:
            raise LimitExceeded(f"session {session.id} has too many resources open to take over")
        self._changes.touch_session(session)
        until = context.time + min(within_ms, OFFERED_MAX_MS)
        names = _Names()
        for resource in _within_budget(context, found):  # the rest ends with the old session
            names.append(resource.name)
            self.mark_open(resource, session.id)
            session.taken = (*session.taken[-OFFERED_MAX:], resource.id)
            context.call_hook(resource, "hand_over", old.id, session.id, until)
        context.budget.count_work(
            HOOK_WORK * len(names)
        )  # only now: it is no reason to leave one out
        context.end_later(old, "closed")
        return names

    @command
    @frees  # it may end a wait
    @for_anybody
    def blocked(
        self,
        context: EntryContext,
        number: Request,
        waits: Annotated[_Claims, Count(NAMED_MAX)],
        holds: Annotated[_Claims, Count(NAMED_MAX)],
    ) -> None:
        """Note that a task of the session, a number of its choice, waits for some claims while it
        holds others: [resource id, request] each. Raises Deadlock, which says why, where it would
        never go on (see core/state/deadlock.py).
        """
        session, tasks = self._session(context), self._sessions.blocked
        waits, holds = (
            [one for one in some if self._has_claim(context, session, one)]
            for some in (waits, holds)
        )
        task = BlockedTask.of(session.id, number, waits, holds)
        if not task.waits:
            return
        if not tasks.has_room(task):
            raise LimitExceeded("so many wait and hold something that no deadlock is looked for")
        self._changes.touch_session(session)
        tasks.add(session, task)
        asks = partial(self._is_before, context), partial(self._held_up, context)
        links = tasks.find_cycle(task, *asks, partial(_affords, context, context.budget.used))
        if links:
            tasks.remove(session, number)
            context.note_for(self.resources[links[0][0]], "deadlock", session.id)
            raise deadlock(task, links, partial(self._readable_name, context), context.client_name)

    @command
    @frees
    @for_anybody
    def unblocked(self, context: EntryContext, number: Request) -> None:
        """Note that a task of the session waits no more."""
        session = self._session(context)
        self._changes.touch_session(session)
        self._sessions.blocked.remove(session, number)

    @command
    @frees  # so that it stays in the log: else those behind it would be done one by one
    @for_anybody
    def together(
        self,
        context: EntryContext,
        count: Annotated[int, Between(1, TOGETHER_MAX)],
    ) -> int | None:
        """Do as many commands that follow in the same frame, or none (see
        core/state/transactions.py). Returns None, or the position of the one that was refused.
        """
        raise BadCommand(f"together: no {count} commands follow in its frame")

    @command
    @frees
    @for_anybody
    def require(self, context: EntryContext) -> None:
        """Do nothing. With a fence, it is a condition of a transaction."""
        context.accept()

    @command
    @for_anybody
    def no_room(
        self,
        context: EntryContext,
        node_id: int,
        free_bytes: int,
        reserve_bytes: int,
        supply: Annotated[int, Between(Supply.DISK, Supply.MEMORY)] = Supply.DISK,
    ) -> None:
        """Answer for a command that was refused for want of room (see
        core/replica/storage_full.py).
        """
        shortage = Shortage(node_id, free_bytes, reserve_bytes, Supply(supply))
        raise _NoRoom(shortage.message())

    @command
    @frees
    @for_anybody
    def refuse(self, context: EntryContext, reason: str) -> None:
        """Answer for a command that could never have been right (see
        core/replica/serving/admission.py).
        """
        raise BadCommand(reason)

    @command
    @frees
    @for_anybody
    def deny(self, context: EntryContext, reason: str, is_over_quota: bool) -> None:
        """Answer for a command that its client may not give (see
        core/replica/serving/access_control.py).
        """
        raise LimitExceeded(reason) if is_over_quota else PermissionDenied(reason)

    @query
    @operates
    def usage(self, context: ReadContext, identity: str) -> dict[str, int]:
        """Return how much an identity uses of what quotas limit."""
        return self.quotas.usage_of(identity)

    @query
    @needs("read")
    def find(self, context: ReadContext, name: str) -> Row | None:
        """Return the resource of that name, or None."""
        resource = self._by_name.get(name)
        return None if resource is None else _row(resource)

    @query
    @needs("read")
    def find_codec(self, context: ReadContext, name: str) -> tuple[int, str, str] | None:
        """Return the id, type and codec record of the resource of that name, or None."""
        resource = self._by_name.get(name)
        return None if resource is None else (resource.id, resource.type_name, resource.codec)

    @query
    @for_anybody
    def list(self, context: ReadContext, prefix: str, after: str, limit: int) -> _Rows:
        """Return the resources whose names have the prefix and lie behind `after`, in order."""
        if not 1 <= limit <= LIST_MAX:
            raise BadCommand(f"list: a limit of {limit}; it must lie between 1 and {LIST_MAX}")
        rows: _Rows = []
        for name in self._readable_names(context, max(prefix, after)):
            if len(rows) == limit or not name.startswith(prefix):
                break
            if name != after:
                rows.append(_row(self._by_name[name]))
        return rows

    @query
    @for_anybody
    def count(self, context: ReadContext) -> int:
        """Return how many resources there are; to who is no administrator, how many it has made."""
        if self._sessions.policy.allows(context.identity, "admin"):
            return len(self.resources)
        return self.quotas.created[context.identity]

    @query
    @for_anybody
    def owes_resync(self, context: ReadContext, name: str) -> bool:
        """Say whether the session has missed events of a resource, and was not told so yet."""
        session, resource = self._sessions.get(context.session), self._by_name.get(name)
        return session is not None and resource is not None and resource.id in session.events.lost

    @query
    @for_anybody
    def blocked_tasks(self, context: ReadContext) -> _BlockedRows:
        """Return the tasks that hold something while they wait: [session, client's name, names of
        what it waits for, names of what it holds] each: the first of them.
        """

        def names(claims: Sequence[Place]) -> _Names:
            return [name for one, _ in claims if (name := self._readable_name(context, one))]

        rows: _BlockedRows = []
        size = 0
        for task in (task for session in self._sessions for task in session.blocked.values()):
            row = names(task.waits), names(task.holds)
            size += 50 + sum(map(len, row[0] + row[1]))
            if size > LISTED_CHARACTERS_MAX:
                break
            if row[0]:
                rows.append((task.session, context.client_name(task.session), *row))
        return rows

    def admit(self, context: EntryContext, operation: _Plain, pending: int = 0) -> None:
        """Raise where the rules or a quota forbid a command that is to be applied now, behind so
        many others `pending` it in its transaction.
        """
        policy = self._sessions.policy
        if type(operation[1]) is FailingName:
            operation = [operation[0], operation[1].command, *operation[2:]]
        try:
            if policy.is_on:
                self.authorizer.check(context.identity, operation, True)
            if policy.quotas:
                self.quotas.check_command(context, operation, pending)
        except CommandError as error:
            context.enter(self.itself)
            if isinstance(error, PermissionDenied):
                context.audit(DENIED, operation=operation[1], **error.data)
            raise

    def is_freeing(
        self,
        operation: _Plain,
        opened: Mapping[int, Resource] = _NONE,
        opening: set[int] | None = None,
        *,
        may_come: bool = False,
    ) -> bool:
        """Say whether a command frees something, of a session that has these resources `opened`.

        So does, in effect, one for a resource that is gone or broken: it changes nothing, and must
        hear so. But to open one after another takes room, whatever for: `opening` are those that
        commands before this one open. `may_come`: what does not exist may be made by a command that
        is on its way (see `room.sift`).
        """
        reference, name = operation[:2]
        if type(reference) is list:
            resource = self._by_name.get(reference[0])
            if resource is None:
                found = self.types.commands.get(reference[1], {}).get(name)
                return may_come and found is not None and found.is_freeing(operation[2])
        else:
            resource = self.numbered(reference)
            if resource is None:
                return True
        if resource.fault is not None:
            return True
        if resource.id not in opened and resource is not self.itself:
            opening = set() if opening is None else opening
            opening.add(resource.id)
            if len(opened) + len(opening) > FREEING_MAX:
                return False
        found = resource.commands.get(name)
        return found is not None and found.is_freeing(operation[2])

    def calls(self) -> Shapes:
        """Say how the commands of each type are called here, the directory's own among them."""
        return shapes_of(self.types.machines)

    def machines(self) -> dict[str, object]:
        """Say which types are known here, and how their commands are called: for other members."""
        return {"types": dict(self.types.levels), "calls": self.calls()}

    def named(self, name: str) -> Resource | None:
        """Return the resource of that name, if there is one."""
        return self._by_name.get(name)

    def check_claim(
        self, context: EntryContext, reference: _Plain, planned: dict[str, str]
    ) -> None:
        """Raise if a command by name has a codec claim that does not hold.

        `planned` collects the records that the commands of one transaction will leave.
        """
        name, type_name, _, config = reference
        if CODEC_KEY not in config:
            return
        claim, resource = claim_in(config), self._by_name.get(name)
        if claim.resource_id and (resource is None or resource.id != claim.resource_id):
            raise deleted(claim.resource_id)
        if resource is None or resource.type_name == type_name:
            record = planned.get(name) or ("" if resource is None else resource.codec)
            self.codecs.check(name, record, claim)
            planned[name] = record or self.codecs.after(context.identity, name, resource, claim)

    def resolve(
        self, name: str, type_name: str, version: int, config: Mapping[str, object]
    ) -> tuple[Resource | None, str | None]:
        """Find what a name refers to, with a note where it was made differently.

        Returns (None, None) where there is none yet. Raises ResourceTypeError where the name has
        another type, and BadCommand for one that does not exist and can never be.

        What exists is found whatever version is asked for: this server may not know it and others
        may, and their answers must not differ.
        """
        if CODEC_KEY in config:
            config = without_claim(config) if len(config) > 1 else {}
        resource = self._by_name.get(name)
        if resource is None:
            if version == EXISTING:
                raise _NoRoom(
                    f"not applied: there is no {type_name} {name!r}, and the leader's disk or "
                    "memory is too low to make one"
                )
            self.types.check(name, type_name, version, config)
            return None, None
        if resource.type_name != type_name:
            raise ResourceTypeError(
                f"{name!r} is of type {resource.type_name}, not {type_name[:64]}"
            )
        if version == EXISTING:
            version = resource.version
        held: Mapping[str, object] = resource.config
        if resource.machine.folkmoot_is_configured:
            # Configured settings include defaults, so compare only the requested ones.
            held = resource.machine.folkmoot_config()
            config = {**held, **config}
        if held == config and resource.version == version:
            return resource, None
        return resource, _difference(resource, held, version, config)

    def make(
        self,
        context: EntryContext,
        name: str,
        type_name: str,
        version: int,
        config: dict[str, object],
        *,
        number: int = 0,
        pending: int = 0,
    ) -> Resource:
        """Make a new resource, with this entry's index as id, or `number`, with so many new ones
        `pending` it. `add` enters it, or it never was.

        Where its machine refuses the configuration, the resource is entered broken, and
        ResourceBroken raised. The server that took the command has tried it
        (core/replica/serving/admission.py), so most likely the members' machines differ, and they
        are to compare what they found.
        """
        self.check_creation(context, pending)
        creator, config = _creator(context), without_claim(config)
        new = partial(Resource, number or context.index, name, type_name, version, config, creator)
        resource = new(Machine({}))
        try:
            context.faults.raise_if_known(context.index, resource, CONSTRUCTOR)
            context.clear_resource()
            resource = new(self.types.new_machine(type_name, config))
            if resource.machine.folkmoot_is_configured:
                resource.machine.folkmoot_created(resource.id)
        except BaseException as error:
            self.add(resource)
            raise context.quarantine(resource, CONSTRUCTOR, error) from error
        context.enter(self.itself)
        return resource

    def check_creation(self, context: EntryContext, pending: int) -> None:
        """Raise LimitExceeded unless there is room for one resource, and `pending` others."""
        if len(self.resources) + pending >= self._limits.resources_max:
            raise LimitExceeded(
                f"there are {len(self.resources)} resources, as many as resources_max allows"
            )
        if isinstance(creator := _creator(context), str):
            self.quotas.check(creator, "resources", self.quotas.created[creator] + pending)

    def make_broken(
        self,
        context: EntryContext,
        name: str,
        type_name: str,
        version: int,
        config: dict[str, object],
        *,
        fault: Fault,
    ) -> Resource:
        """Make a resource that is known to be broken: this server need not know its type."""
        machine, config = BrokenMachine(fault), without_claim(config)
        return Resource(context.index, name, type_name, version, config, _creator(context), machine)

    def add(self, resource: Resource, *, is_restored: bool = False) -> None:
        """Enter a new resource; one that `is_restored` is one of very many."""
        assert resource.name not in self._by_name, f"{resource.name!r} is in the directory twice"
        self._changes.add_resource(resource)
        self.resources[resource.id] = resource
        self._by_name[resource.name] = resource
        if len(self.resources) == PLAIN_MAX:
            self._by_name = sharded(self._by_name)
        self.quotas.add(resource)
        (self._names.load if is_restored else self._names.add)(resource.name)

    def remove(self, resource: Resource) -> None:
        """Take a resource out, with its deadlines and its marks on sessions."""
        self._changes.remove_resource(resource)
        del self.resources[resource.id]
        self.broken.pop(resource.id, None)
        del self._by_name[resource.name]
        self.quotas.remove(resource)
        self._names.remove(resource.name)
        self._deadlines.drop(resource.id)
        for session_id in sorted(resource.sessions):
            session = self._sessions.holder(session_id)
            self._changes.touch_session(session)
            del session.opened[resource.id]
            self._sessions.watches.closed(session, resource)
        resource.sessions.clear()

    def check_open(self, resource: Resource | None, session: Session, *, pending: int = 0) -> None:
        """Raise LimitExceeded if a session has too much open to open this (None: a new one), and so
        many `pending` it.

        To be asked before anything of the command is done.
        """
        if len(session.opened) + pending >= OPENED_MAX and (
            resource is None or resource.id not in session.opened
        ):
            raise LimitExceeded(
                f"session {session.id} has {OPENED_MAX} resources open, as many as one session "
                "may: close some, or open them in another session"
            )

    def mark_open(self, resource: Resource, session_id: int) -> None:
        """Note that a session has a resource open: it will be told when the session ends."""
        session = self._sessions.get(session_id)
        assert session is not None, f"session {session_id} opens {resource.describe()} and is gone"
        self._changes.touch_session(session)
        session.opened[resource.id] = resource
        resource.sessions.add(session_id)
        self._sessions.watches.opened(session, resource)

    def open_for_lease(self, context: EntryContext, resource: Resource, lease: Lease) -> None:
        """Mark a resource as open for a lease, and leave up to two that it no longer uses.

        No client closes a lease's resources, so a long-lived one would otherwise keep every lock
        that it ever took. Custom machines stay open: they need not report what a session owns.
        """
        self.mark_open(resource, lease.id)
        for _ in range(2 if len(lease.opened) > LEASE_OPENED_MIN else 0):
            oldest = next(iter(lease.opened.values()))
            is_builtin = type(oldest.machine).__module__.startswith("folkmoot.")
            counts = oldest.machine.owned_by(lease.id) if is_builtin else {}
            if counts and not any(counts.values()):
                self._leave(context, lease, oldest)
            else:
                lease.opened[oldest.id] = lease.opened.pop(oldest.id)
        context.enter(resource)

    def collect(self, resource_ids: set[int], context: EntryContext) -> None:
        """Remove those of the resources that no session has open and that have nothing to keep."""
        for resource_id in sorted(resource_ids):
            resource = self.resources.get(resource_id)
            if resource is None or resource.sessions:
                continue
            try:
                context.faults.raise_if_known(context.index, resource, "idle()")
                context.clear_resource()
                machine = resource.hooks  # one that has to stay goes with its next use
                is_idle = machine.idle() and (
                    context.is_first_release or machine.stays_until <= context.index
                )
            except BaseException as error:  # noqa: BLE001 - whatever it is, it breaks the resource
                context.quarantine(resource, "idle()", error)
                continue
            if is_idle:
                if resource.owned:  # the machine said that they are not needed, by being idle
                    self._changes.ledger.deleted.append(resource_id)
                self.remove(resource)

    def snapshot(self) -> _Records:
        """Return the whole state of each resource, in order of id."""
        rising = [self.resources[resource_id] for resource_id in sorted(self.resources)]
        return [pack([*one.identity(), one.pack_state("snapshot")]) for one in rising]

    def trim_entry(
        self, resource_id: int, name: str, args: _Plain, ordinals: Sequence[int]
    ) -> tuple[str, _Plain]:
        """Leave out of an entry what its live items do not need. May be called by any thread.

        An entry whose machine fails at it stays whole: that costs room, and nothing else.
        """
        resource = self.resources.get(resource_id)
        if resource is not None:
            with suppress(BaseException):
                shorter_name, shorter_args = type(resource.machine).trim(name, args, ordinals)
                if type(shorter_name) is str and type(shorter_args) is list:
                    pack([shorter_name, shorter_args])
                    return shorter_name, shorter_args
        return name, args

    def numbered(self, resource_id: int) -> Resource | None:
        """Find a resource, the directory itself among them."""
        return self.itself if resource_id == DIRECTORY else self.resources.get(resource_id)

    def referred_to(self, reference: Any) -> Resource | None:
        """Find what the first field of an operation refers to: an ID, or a name with its type."""
        return self.named(reference[0]) if type(reference) is list else self.numbered(reference)

    def _readable_name(self, context: ReadContext, resource_id: int) -> str:
        """Return the name of a resource; empty where the caller may not read it, or it is gone."""
        found, policy = self.resources.get(resource_id), self._sessions.policy
        return found.name if found and policy.allows(context.identity, "read", found.name) else ""

    def _readable_names(self, context: ReadContext, first: str) -> Iterator[str]:
        """Go through the names that the caller may read, and jump over the others."""
        rights = self._sessions.policy.rights_of(context.identity)
        start: str | None = first
        while start is not None:
            names, start = self._names.walk(start), None
            for name in names:
                if "read" not in rights.on(name):
                    start = rights.next_border(name)
                    break
                yield name

    def _has_claim(self, context: EntryContext, session: Session, claim: Sequence[int]) -> bool:
        """Ask a resource whether the session has claimed something there by that request."""
        if len(claim) != 2:
            raise BadCommand("a claim is [resource id, request]")
        context.budget.count_work(1)
        resource = session.opened.get(claim[0])
        return resource is not None and context.ask(
            resource, "has_claim", session.id, claim[1], answer=bool
        )

    def _is_before(
        self, context: EntryContext, resource_id: int, claim: Claim, waiting: Sequence[Claim]
    ) -> bool:
        """Ask a resource whether somebody waits behind a claim."""
        context.budget.count_work(1 + len(waiting) // 10)
        resource = self.resources.get(resource_id)
        return resource is not None and context.ask(
            resource, "is_before", *claim, waiting, answer=bool
        )

    def _held_up(
        self,
        context: EntryContext,
        resource_id: int,
        waiting: Sequence[Claim],
        others: Sequence[Claim],
    ) -> Collection[Claim]:
        """Ask a resource who waits in vain while others stay."""
        context.budget.count_work(HOOK_WORK + len(waiting) + len(others))
        resource = self.resources.get(resource_id)
        if resource is None:
            return ()
        context.budget.count_work(max(0, min(stored_bytes(resource) >> 10, WALK_WORK_MAX)))
        found: set[Claim] = context.ask(resource, "held_up", waiting, others, answer=set)
        return found

    def _leave(self, context: EntryContext, session: Session, resource: Resource) -> None:
        """Have a living session leave a resource, with all that it has there."""
        del session.opened[resource.id]
        self._sessions.watches.closed(session, resource)
        context.notify_session_ended(resource, session.id)
        resource.sessions.discard(session.id)

    def _session(self, context: EntryContext) -> Session:
        session = self._sessions.get(context.session)
        assert session is not None, f"session {context.session} commands and is gone"
        return session


Directory.folkmoot_actions = {
    name: declared_action(operation.function)
    for name, operation in {**Directory.queries, **Directory.commands}.items()
}


def _within_budget(context: EntryContext, things: Sequence[T]) -> Iterator[T]:
    """Go through things until what is done with them is as much work as a batch may be."""
    work_max = context.budget.used + BATCH_WORK_MAX
    return takewhile(lambda _: context.budget.used <= work_max, things)


def _affords(context: EntryContext, work_before: int, claims: int) -> bool:
    """Count the claims that a search for a deadlock goes through; say whether it may go on."""
    context.budget.count_work((claims + 1) // 2)
    return context.budget.used - work_before <= SEARCH_WORK_MAX


def _creator(context: EntryContext) -> int | str:
    return context.identity if context.identity.startswith(CLIENT) else context.session


def deleted(resource_id: int) -> ResourceDeleted:
    """Say that there is no resource with this id."""
    return ResourceDeleted(
        f"there is no resource {resource_id}: it was deleted, or never was; open it by name"
    )


def _difference(
    resource: Resource, held: Mapping[str, object], version: int, config: Mapping[str, object]
) -> str:
    found: list[str] = []
    if resource.version != version:
        found.append(f"version is {resource.version}, not {version}")
    for key in sorted({*held, *config}, key=str):
        if len(found) >= DIFFERENCES_MAX:
            found.append("and more")
            break
        if key not in config:
            found.append(f"{key} is {held[key]!r}, and was not asked for")
        elif key not in held:
            found.append(f"{key} is not set, and {config[key]!r} was asked for")
        elif held[key] != config[key]:
            found.append(f"{key} is {held[key]!r}, not {config[key]!r}")
    return f"{resource.type_name} {resource.name!r} exists: " + "; ".join(found)


def _row(resource: Resource) -> Row:
    name, number, fault = resource.name, resource.id, resource.fault
    row = (
        name,
        number,
        resource.type_name,
        resource.version,
        resource.machine.folkmoot_config()
        if resource.machine.folkmoot_is_configured
        else resource.config,
        len(resource.sessions),
    )
    return row if fault is None else (*row, str(fault))


def shapes_of(machines: Mapping[str, type[Machine]]) -> Shapes:
    """Say how the commands of these types are called, those of the directory, and settings."""
    kinds: dict[str, type[Machine]] = {**machines, Directory.type_name: Directory}
    return {type_name: kind.folkmoot_shapes for type_name, kind in kinds.items()}
