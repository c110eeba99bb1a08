"""The topic's replicated half: messages, retention, who subscribes, and the cursors.

Pure: no I/O, no clock, no randomness. Driven by the multiplexer; `topic.py` is the other half, and
says what a user may rely on.

Messages are opaque bytes. A message's REVISION is the index of its entry. What
stays RETAINED is the newest `count` of them, for late readers, and before those all that some
cursor has not acknowledged: these are HELD. Nothing of it is beyond `bytes`, the age, if one is
configured, or `_held_max`: those bound what a topic takes, whatever subscribers and cursors do.
`floor` is the revision of the newest message that has gone. A topic with `remove_idle` may have had
a predecessor, so its head and floor start just below the entry that first uses it.

A CURSOR is a name and the revision up to which its messages are acknowledged. One consumer at a
time holds it (see `base/grant_queue.py`); others wait, on standby. It holds also while no
client consumes, until it is deleted.

    commands   publish(message) -> revision    subscribe/unsubscribe(kind, text)
               consume(cursor, request, since or nil) -> [token, acknowledged] or [0, 0]
               resume(cursor, request)    the same for a cursor that exists, also without room
               acknowledge(cursor, token, revision)    withdraw(cursor, request)
               delete_cursor(cursor)
    queries    read(after, limit)    tail(before, limit)    has_cursor(cursor)
               subscribers()    describe()
    events     message [revision, time, message], to each session that subscribed, its own included;
               to a consumer (`base/grant_queue.py`); a grant's note is the acknowledged revision

A retained message is owed to the entry that published it, a subscription to the one that made it.
The remainder is small: head and floor, which outlive all messages, the cursors and the last token.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import nsmallest
from typing import Annotated, Any, ClassVar, Self, TypedDict

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, ConditionFailed, ConfigError, LimitExceeded, NotHeld
from folkmoot.core.protocol.confirmation import ABSENT
from folkmoot.core.state.contract.signature import Between, Index, Request, Size, Value
from folkmoot.core.state.machine import (
    ITEM_BYTES,
    Context,
    LevelRule,
    QueryContext,
    RestoreContext,
    Retention,
    command,
    frees,
    needs,
    query,
)
from folkmoot.primitives.base.grant_queue import CLAIM_BYTES, Claim, GrantQueue, Tokens, Waiting
from folkmoot.primitives.base.retained import Message, Retained
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine
from folkmoot.primitives.messaging._cursors import Cursor, Cursors
from folkmoot.primitives.watching.subscription_table import SubscribedMachine

COUNT_DEFAULT, COUNT_MAX = 1000, 1_000_000
BYTES_DEFAULT, BYTES_MAX = 16 << 20, 1 << 30
AGE_MAX_MS = 10 * 365 * 24 * 3600 * 1000
HELD_MAX = 100_000
"""Messages that are retained at most while cursors hold, where `count` is not more: what a message
costs beside its bytes is bounded, too. The oldest goes, and its reader is told of a gap."""
HELD_COST_BYTES = 256
"""From version 2, cursors hold one message per this many of `bytes`, if that exceeds HELD_MAX."""
RELEASED_MAX = 100_000
"""From version 2, the messages that one command drops. The rest are trimmed in steps."""
CURSORS_MAX = 10_000
"""Cursors of one topic; one more is answered with LimitExceeded. Delete those not needed."""
CursorName = Annotated[str, Size(512, least=1)]
PAGE_MESSAGES_MAX = 1000
"""Messages in one page of `read`; the client asks for the next."""
LISTED_MAX = 1000
"""Subscribers are listed up to so many, and cursors, those furthest behind first; `describe` says
how many there are."""
AGED_MAX = 2000
"""Messages that go at once because of their age, lest a million of them be one piece of work."""
_AGE = "age"


@lazy_attrs.frozen
class Limits:
    """The bounds of what a topic keeps, as its configuration says them."""

    count: int = COUNT_DEFAULT
    """Kept even if all cursors have acknowledged them; what cursors hold comes on top."""
    bytes: int = BYTES_DEFAULT
    age_ms: int | None = None
    remove_idle: int | None = None


class TopicState(TypedDict):
    """The answer of a topic's `describe`."""

    time: int
    """Log time, in ms."""
    head: int
    floor: int
    retained: int
    retained_bytes: int
    retention: tuple[int, int, int | None]
    """The configured count, bytes and age in ms."""
    subscribers: int
    cursors: list[tuple[str, int, int, str, int]]
    """Name, acknowledged, consumer's session (0: none), client's name, how many wait."""
    cursor_count: int


class TopicMachine(SubscribedMachine, ConfigurableMachine):
    """The replicated state of one topic.

    - After every entry the retained messages keep to the configured bytes. There are more than
      `count` only while a cursor has not acknowledged the oldest, and never more than
      `_held_max` then.
    - Where an age is set, the deadline is that of the oldest retained message, and there is none
      without one.
    - The exception to both is `_is_trimming`: a large excess is dropped in
      steps of AGED_MAX, and the deadline stays overdue until the last step.
    """

    type_name = "topic"
    type_version = 2
    can_be_tried = True
    configuration: ClassVar[Mapping[str, object]] = {
        "count": Annotated[int, Between(1, COUNT_MAX)],
        "bytes": Annotated[int, Between(1, BYTES_MAX)],
        "age_ms": Annotated[int, Between(1, AGE_MAX_MS)],
        "remove_idle": Annotated[int, Between(1, 1)],
    }
    folkmoot_setting_rules: ClassVar[Mapping[str, LevelRule]] = {
        "remove_idle": LevelRule(6, "the remove_idle setting")
    }
    retention = Retention.ENTRIES
    # Proven in tests/unit/core/state/test_owned_items.py.
    is_proven = True  # saves a seventh of a command

    def __init_subclass__(cls) -> None:
        # A custom machine's version rises by itself, so inheriting 2 would end the rollback.
        if next(one for one in cls.__mro__ if "type_version" in vars(one)) is TopicMachine:
            cls.type_version = 1
        super().__init_subclass__()

    def __init__(self, config: Mapping[str, Any]) -> None:
        """Take `count`, `bytes` and `age_ms`: how many messages are retained, and how long."""
        super().__init__(config)
        self._limits = Limits(**config)
        self._messages = Retained()
        self._is_trimming = False
        self._tokens, self._waiting = Tokens(), Waiting()
        self._cursors = Cursors()
        self._claimed: dict[int, dict[int, Cursor]] = {}
        """By session: the cursors on which it has claims, by number, so that its end looks at no
        others.
        """

    @command
    @needs("publish")
    def publish(self, context: Context, message: Value) -> int:
        """Publish to all who subscribe, and retain. Returns the revision."""
        messages, limits, revision = self._messages, self._limits, context.index
        context.accept()
        context.retain()
        if not messages.head:
            self._begin(context)
        messages.append((revision, context.time, message))
        if len(messages) == 1:
            self._set_age(context)
        if len(messages) > limits.count or messages.size_bytes > limits.bytes:
            self._let_go(context)
        if self._subscriptions:
            payload = [revision, context.time, message]
            context.publish(self._subscriptions.matching(), "message", payload)
        return revision

    @command
    @needs("consume")
    def consume(
        self, context: Context, cursor: CursorName, request: Request, since: Index | None = None
    ) -> tuple[int, int]:
        """Become the cursor's consumer, or wait for it; a new cursor starts at `since`, or now.

        Returns (token, acknowledged), or (0, 0) where it waits.
        """
        found = self._cursors.get(cursor)
        is_new = found is None
        if found is None:
            if len(self._cursors) >= CURSORS_MAX:
                raise LimitExceeded(f"the topic has {CURSORS_MAX} cursors: delete one")
            grants = GrantQueue(self._tokens, self._waiting)
            found = Cursor(self._messages.head if since is None else since, grants)
        claim = found.grants.claim(context, request, None)
        if is_new and claim is not None:
            self._begin(context)
            if self._limits.remove_idle and not found.acknowledged:
                found.acknowledged = self._messages.floor
            self._cursors.add(cursor, found)
        return self._claims(context.session, found, claim)

    @command
    @frees
    @needs("consume")
    def resume(self, context: Context, cursor: str, request: Request) -> tuple[int, int]:
        """Consume a cursor that exists: the messages that it holds can go only if it is consumed.

        A session may make one claim in this way, so that many of them cannot use up the reserve.
        """
        found = self._cursors.get(cursor)
        if found is None or found.grants.has_claims(context.session):
            raise ConditionFailed(f"cursor {cursor!r} does not exist, or is claimed by the session")
        return self._claims(context.session, found, found.grants.claim(context, request, None))

    @command
    @frees
    @needs("consume")
    def acknowledge(self, context: Context, cursor: str, token: int, revision: int) -> int:
        """Move the cursor forward, by its consumer; never back. Returns where it stands."""
        found = self._cursors.get(cursor)
        holder = found.grants.holder if found is not None else None
        if found is None or holder is None or not _is_held_by(holder, context.session, token):
            raise NotHeld(f"token {token} does not consume cursor {cursor!r}")
        if revision > max(self._messages.head, found.acknowledged):
            raise BadCommand(f"revision {revision} is above the newest, {self._messages.head}")
        if revision > found.acknowledged:
            context.accept()
            found.acknowledged = revision
            self._let_go(context)
        return found.acknowledged

    @command
    @frees
    @needs("consume")
    def withdraw(self, context: Context, cursor: str, request: int) -> bool:
        """End the session's claim on a cursor, waiting or consuming; False where there is none."""
        found = self._cursors.get(cursor)
        claim = None if found is None else found.grants.find(context.session, request)
        if found is None or claim is None:
            return False
        context.accept()
        found.grants.release(context, claim)
        self._forget_claim(found, claim)
        found.grants.grant_next(context, found.acknowledged)
        return True

    @command
    @frees
    def delete_cursor(self, context: Context, cursor: str) -> bool:
        """Forget a cursor, and tell its consumer and those who wait; False where there is none."""
        if self._cursors.get(cursor) is None:
            return False
        context.accept()
        found = self._cursors.delete(cursor)
        assert found is not None, f"cursor {cursor!r} is gone"
        claims = list(found.grants)
        found.grants.eject_all(context, claims, "deleted")
        for claim in {claim.session: claim for claim in claims}.values():
            self._forget_claim(found, claim)
        count = len(self._messages)
        self._let_go(context)
        context.folkmoot_note_deletion("delete_cursor", count - len(self._messages))
        return True

    @query
    def read(self, context: QueryContext, after: int, limit: int) -> tuple[int, int, list[Message]]:
        """Return (floor, head, the oldest retained messages above `after`), as one page.

        If a restore discarded `after`, the floor is at least the revision of that restore.
        """
        messages = self._messages
        limit = max(1, min(limit, PAGE_MESSAGES_MAX))
        floor = messages.floor
        for begin, end in getattr(context, "folkmoot_discarded", ()):  # a test harness has none
            if begin < after < end:
                floor = max(floor, end)
        return floor, messages.head, messages.after(after, limit)

    @query
    def tail(
        self, context: QueryContext, before: int | None, limit: int
    ) -> tuple[list[Message], bool]:
        """Return the newest messages below a revision, newest first, and whether there are more."""
        return self._messages.before(before, max(1, min(limit, PAGE_MESSAGES_MAX)))

    @query
    @needs("consume")
    def has_cursor(self, context: QueryContext, cursor: str) -> bool:
        """Say whether there is a cursor of that name."""
        return self._cursors.get(cursor) is not None

    @query
    def subscribers(self, context: QueryContext) -> list[tuple[int, str]]:
        """Return (session, client's name) of each session that subscribes, in rising order."""
        sessions = self._subscriptions.everybody()[:LISTED_MAX]
        return [(session, context.client_name(session)) for session in sessions]

    @query
    def describe(self, context: QueryContext) -> TopicState:
        """Say what is retained, and who is subscribed or consumes."""
        messages = self._messages
        cursors = nsmallest(
            LISTED_MAX, self._cursors.items(), key=lambda item: (item[1].acknowledged, item[0])
        )
        return {
            "time": context.time,
            "head": messages.head,
            "floor": messages.floor,
            "retained": len(messages),
            "retained_bytes": messages.size_bytes,
            "retention": (self._limits.count, self._limits.bytes, self._limits.age_ms),
            "subscribers": len(self._subscriptions.everybody()),
            "cursors": [_describe(context, name, cursor) for name, cursor in cursors],
            "cursor_count": len(self._cursors),
        }

    def folkmoot_subscribed(self, context: Context) -> None:
        """Note the first use."""
        self._begin(context)

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return attrs.asdict(self._limits, filter=lambda _, value: value is not None)

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Adopt settings."""
        self._limits = Limits(**config)

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Change the retention, and start dropping the messages beyond it."""
        kind = _only_at_creation if changes.get("remove_idle") is not None else TopicMachine
        config = self.folkmoot_validate(kind, changes)
        context.accept()
        self.folkmoot_load_config(config)
        self._trim(context)

    def on_deadline(self, context: Context, key: str) -> None:
        """Drop what is older than the retention's age, or continue trimming."""
        if self._is_trimming:
            self._trim(context)
            return
        age_ms, messages = self._limits.age_ms, self._messages
        assert age_ms is not None, f"deadline {key!r} without an age"
        for _ in range(AGED_MAX):
            if not messages or messages.oldest[1] + age_ms > context.time:
                break
            context.supersede(messages.drop_oldest())
        self._set_age(context)  # which may be due at once: the next batch goes on

    def session_ended(self, context: Context, session: int) -> None:
        """Forget that the session subscribed; its cursors pass to who waits.

        In the order in which they were created: each grant draws a token.
        """
        self.cut_subscriptions(context, session)
        for _, cursor in sorted(self._claimed.pop(session, {}).items()):
            if cursor.grants.drop_session(context, session):
                cursor.grants.grant_next(context, cursor.acknowledged)

    def folkmoot_drop_claim(self, context: Context, session: int, request: int) -> None:
        """End an absent waiter's claim on a cursor."""
        for _, cursor in sorted(self._claimed.get(session, {}).items()):
            if (claim := cursor.grants.find(session, request)) is not None:
                cursor.grants.eject(context, claim, ABSENT)
                self._forget_claim(cursor, claim)
                cursor.grants.grant_next(context, cursor.acknowledged)

    def count_claims(self) -> int:
        """Return how many wait for a cursor."""
        return self._waiting.size_bytes // CLAIM_BYTES

    def holds_grant(self, token: int) -> bool:
        """Say whether a cursor is consumed under this token."""
        return token in self._tokens.held

    @property
    def stays_until(self) -> int:
        """Up to the last fencing token."""
        return self._tokens.last

    @property
    def folkmoot_count(self) -> int:
        """The number of messages, which is recorded if the resource is deleted."""
        return len(self._messages)

    @property
    def stored_bytes(self) -> int:
        """What the retained messages take, and the cursors, each as five of them."""
        count = len(self._messages) + 5 * len(self._cursors)
        return self._messages.size_bytes + ITEM_BYTES * count

    @property
    def folkmoot_has_values(self) -> bool:
        """Whether messages are retained. Cursors do not prevent recording a codec."""
        return len(self._messages) > 0

    @property
    def snapshot_bytes(self) -> int:
        """Items and filters."""
        return self.stored_bytes + self._subscriptions.snapshot_bytes

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the newest revision, and the cursors that are moved."""
        empty._messages.restore(self._messages.head, self._messages.head)
        for cursor in dict.fromkeys(args[0] for name, args in commands if name == "acknowledge"):
            found = self._cursors.get(cursor)
            if found is not None:
                empty._cursors.add(cursor, Cursor(found.acknowledged, found.grants))
        return all(name in ("publish", "acknowledge") for name, _ in commands)

    def idle(self) -> bool:
        """Say whether it has no subscription or cursor, and no past that it must remember."""
        if self.folkmoot_is_configured:
            return False
        has_past = len(self._messages) if self._limits.remove_idle else self._messages.head
        return not (has_past or self._subscriptions or self._cursors)

    def snapshot(self) -> list[object]:
        """Return the remainder, messages and subscriptions."""
        return [self.remainder(), self._messages.snapshot(), self._subscriptions.snapshot()]

    def remainder(self) -> Any:
        """Return head, floor, the last token, and the cursors in order of creation."""
        cursors = [
            [name, cursor.acknowledged, cursor.grants.snapshot()]
            for name, cursor in self._cursors.items()
        ]
        state = [self._messages.head, self._messages.floor, self._tokens.last, cursors]
        return self.folkmoot_wrap([*state, True] if self._is_trimming else state)

    def restore_remainder(self, data: Any) -> None:
        """Take what `remainder` gave."""
        head, floor, last_token, cursors, *trimming = self.folkmoot_unwrap(data)
        self._is_trimming = bool(trimming)
        self._messages.restore(head, floor)
        for name, acknowledged, claims in cursors:
            grants = GrantQueue(self._tokens, self._waiting)
            grants.restore(claims)
            cursor = Cursor(acknowledged, grants)
            self._cursors.add(name, cursor)
            for claim in grants:
                self._claimed.setdefault(claim.session, {})[cursor.number] = cursor
        self._tokens.last = last_token

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Take back a message or a subscription."""
        if name == "subscribe":
            self.restore_subscription(context, args)
            return
        self._messages.restore_message((context.index, context.time, args[0]))
        age_ms = 0 if self._is_trimming else self._limits.age_ms
        if age_ms is not None and len(self._messages) == 1:
            context.set_deadline(_AGE, context.time + age_ms)

    def _begin(self, context: Context) -> None:
        """At the first use of a removable topic, make all earlier positions a gap."""
        if self._limits.remove_idle and not self._messages.head:
            self._messages.restore(context.index - 1, context.index - 1)

    def _is_version_2(self, context: Context) -> bool:
        """The version of a subclass is its own, and says nothing about the topic's."""
        return context.version >= 2 and self.type_name == TopicMachine.type_name

    def _held_max(self, context: Context) -> int:
        by_size = self._limits.bytes // HELD_COST_BYTES if self._is_version_2(context) else 0
        return max(HELD_MAX, by_size)

    def _claims(self, session: int, cursor: Cursor, claim: Claim | None) -> tuple[int, int]:
        """Note a new claim, and answer it; there is none where its session wants it no more."""
        if claim is None:
            return 0, 0
        self._claimed.setdefault(session, {})[cursor.number] = cursor
        return claim.token, cursor.acknowledged if claim.token else 0

    def _forget_claim(self, cursor: Cursor, claim: Claim) -> None:
        """Note that a claim has ended: perhaps its session has no other on the cursor."""
        if not cursor.grants.has_claims(claim.session):
            claimed = self._claimed[claim.session]
            del claimed[cursor.number]
            if not claimed:
                del self._claimed[claim.session]

    def _trim(self, context: Context) -> None:
        """Drop one step of the excess, and set the deadline for whatever comes next."""
        self._is_trimming = True
        count = len(self._messages)
        self._let_go(context)
        self._is_trimming = bool(self._messages) and count - len(self._messages) == AGED_MAX
        context.clear_deadline(_AGE)
        self._set_age(context)

    def _let_go(self, context: Context) -> None:
        """Drop what is beyond the count and acknowledged by all, or beyond the other bounds.

        Wherever a message comes, a cursor moves or a cursor goes. A new one only holds more.
        """
        messages, limits = self._messages, self._limits
        before, lowest = messages.floor, self._cursors.lowest()
        count = len(messages)
        above = count - limits.count
        while above > 0 or messages.size_bytes > limits.bytes:
            is_held = lowest is not None and messages.oldest[0] > lowest
            if (
                is_held
                and messages.size_bytes <= limits.bytes
                and len(messages) <= self._held_max(context)
            ):
                break  # and all behind it is held, too
            context.supersede(messages.drop_oldest())
            above -= 1
            if self._is_trimming and count - len(messages) == AGED_MAX:
                break
            if count - len(messages) == RELEASED_MAX and self._is_version_2(context):
                self._is_trimming = bool(messages)
                break
        if messages.floor != before:
            context.worked(count - len(messages))
            self._set_age(context)

    def _set_age(self, context: Context) -> None:
        """Let the deadline be that of the oldest message, which is another one now."""
        age_ms, messages = 0 if self._is_trimming else self._limits.age_ms, self._messages
        if age_ms is None:
            return
        if messages:
            context.set_deadline(_AGE, messages.oldest[1] + age_ms)
        else:
            context.clear_deadline(_AGE)


def _only_at_creation(config: Changes) -> TopicMachine:
    raise ConfigError("remove_idle cannot be configured")


def _describe(context: QueryContext, name: str, cursor: Cursor) -> tuple[str, int, int, str, int]:
    holder = cursor.grants.holder
    session = 0 if holder is None else holder.session
    client = "" if holder is None else context.client_name(session)
    return name, cursor.acknowledged, session, client, cursor.grants.queued


def _is_held_by(holder: Claim, session: int, token: int) -> bool:
    return holder.session == session and holder.token == token
