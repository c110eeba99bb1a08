"""Models of locks, semaphores, elections and schedules, which track each holder's token and share.

A grant takes effect between the request and the response or event that delivers its token. It ends
when it is released or revoked, when its session ends, or when its TTL has passed. Grants that no
client learned of are omitted, because their only effect is to keep other clients waiting.

A lease that repeats a request receives the same grant again. For a lease, even the first recorded
response may therefore come long after the grant.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from operator import attrgetter
from typing import NamedTuple

from folkmoot.history.calls import DELETED, FENCED, NEVER, UNKNOWN, Call, Resource, Session
from folkmoot.history.models.part import Part, becomes, session_end, ttl_end

EVERYTHING = 1 << 31
"""The capacity of a read-write lock, all of which a writer takes. Also stands for "no limit"."""
_TTL_AT = {"lock": 2, "semaphore": 3, "read_write_lock": 3, "schedule": 3}
"""The position of `ttl_ms` among the arguments of the command that requests a grant."""
_FIRES = "fire", "folkmoot_fire", "folkmoot_fire_requested"
_BEGINS = "begin", "folkmoot_begin"
_RELEASES = "release", "folkmoot_fail", "folkmoot_abandon"


class Held(NamedTuple):
    """The modelled state of a lock, semaphore, election or schedule. `size` is its capacity."""

    size: int
    last_token: int = 0
    shares: tuple[tuple[int, int], ...] = ()
    """Each holder's token, and the part of the capacity that it holds."""

    def __str__(self) -> str:
        holders = ", ".join(f"token {token}" for token, _ in self.shares)
        return f"held by {holders}" if holders else f"free, the last token was {self.last_token}"


def _grant(held: Held, token: int, share: int, may_be_inherited: bool) -> Iterator[Held]:
    shares = (*held.shares, (token, share))
    # A hand-over assigns the token before a task requests the grant, so an inherited token may be
    # lower than the last one seen.
    is_token_right = token > held.last_token or may_be_inherited
    if is_token_right and sum(one for _, one in shares) <= held.size:
        yield Held(held.size, max(token, held.last_token), shares)


def _found(held: Held, token: int, share: int, is_size_fixed: bool) -> Iterator[Held]:
    """Add a lease's shared grant, which may predate other grants and the latest resize."""
    unlimited = held if is_size_fixed else held._replace(size=EVERYTHING)
    for after in _grant(unlimited, token, share, may_be_inherited=True):
        yield after._replace(size=held.size)


def _keep(held: Held, token: int, most: int) -> Iterator[Held]:
    """Reduce a holder's share to at most `most`. A share of 0 ends the grant."""
    shares = dict(held.shares)
    if token in shares:
        shares[token] = min(shares[token], most)
        yield held._replace(shares=tuple(one for one in shares.items() if one[1]))


def _holds(held: Held, token: int) -> Iterator[Held]:
    return _keep(held, token, EVERYTHING)


def _listed(held: Held, least: frozenset[int], most: frozenset[int]) -> Iterator[Held]:
    if least <= dict(held.shares).keys() <= most:
        yield held


def _resize(held: Held, size: int) -> Iterator[Held]:
    yield held._replace(size=size)


def _may_vacate(held: Held) -> Iterator[Held]:
    yield from (held, held._replace(shares=()))


def _may_withdraw(held: Held, tokens: frozenset[int]) -> Iterator[Held]:
    """Allow a withdrawal to end the grants or not: another call may have requested them too."""
    yield held._replace(shares=tuple(one for one in held.shares if one[0] not in tokens))
    yield held


def _token(claim: Call) -> int:
    """Return the token that a claim was granted, as far as its client knows; else 0."""
    match claim.name, claim.event, claim.output:
        case (
            (_, Call(output=(token, *_)), _)
            | ("campaign", _, (_, token))
            | ("drain", _, (token, _))
            | (_, _, int(token))
        ):
            return int(token)
    return 0


def _share(type_name: str, claim: Call) -> int:
    if type_name == "semaphore":
        return int(claim.output[1] if claim.name == "drain" else claim.arg(2, 1))
    return EVERYTHING if type_name == "read_write_lock" and claim.arg(2) else 1


def _size(resource: Resource) -> int:
    if resource.type_name == "semaphore":
        return max(resource.settings("permits", 1)) if resource.is_new else EVERYTHING
    return EVERYTHING if resource.type_name == "read_write_lock" else 1


def holders(resource: Resource) -> Iterator[Part]:
    """Check that grants fit the capacity, tokens increase, and only holders pass a fence."""
    size = _size(resource)
    part = Part("", [Held(size)], str)
    claims = _add_grants(part, resource)
    _add_ends(part, resource, claims)
    _add_observations(part, resource, claims)
    for call in resource.effective("keep", "downgrade"):
        if _is_known(call, claims):
            part.add(call, _keep, call.args[0], call.arg(1, 1))
    for call in resource.effective("resize"):
        part.add(call, _resize, call.args[0])
    for call in resource.effective("folkmoot_configure"):
        if "permits" in call.args[0]:
            part.add(call, _resize, call.args[0]["permits"] or 1)
    for call in resource.effective("folkmoot_reset_settings"):
        part.add(call, _resize, size)
    for call in resource.effective(DELETED):
        part.add(call, becomes, Held(size))
    yield part


def _add_grants(part: Part, resource: Resource) -> dict[int, Call]:
    """Add an operation for each grant to `part`, and return the granted calls by token.

    If a lease received the same token several times, its first call is returned.
    """
    claims: dict[int, Call] = {}
    is_shared = resource.type_name in ("semaphore", "read_write_lock")
    is_size_fixed = not resource.effective("resize", "folkmoot_configure")
    calls = resource.effective("acquire", "drain", "campaign", *_FIRES)
    for call in sorted(calls, key=attrgetter("granted_at")):
        if not (token := _token(call)):
            continue
        first, is_lease = claims.get(token), call.session.is_lease
        if is_lease and first is not None and first.session is call.session:
            part.add(call.event or call, _holds, token, rank=token + 1)
            continue
        claims[token], share = call, _share(resource.type_name, call)
        if is_lease and is_shared and first is None and call.event is None:
            part.add(call, _found, token, share, is_size_fixed, rank=token)
        else:
            is_inherited = token >= call.session.took_over_at and first is None
            part.add(call.event or call, _grant, token, share, is_inherited, rank=token)
    return claims


def _is_known(call: Call, claims: dict[int, Call]) -> bool:
    """Return whether the model knows the token in the call's first argument by the time of the
    call.
    """
    claim = claims.get(call.args[0])
    if claim is None or not (claim.session.is_lease and call.is_answered):
        return claim is not None
    return call.index >= claim.granted_at


def _add_ends(part: Part, resource: Resource, claims: dict[int, Call]) -> None:
    by_request: defaultdict[tuple[Session, int], list[int]] = defaultdict(list)
    for token, claim in claims.items():
        by_request[claim.session, claim.args[0]].append(token)
    unreleased = dict(claims)
    for call in resource.effective(*_RELEASES, "withdraw", "break_lock", "evict", "resign"):
        if call.output == 0:
            continue  # there was nothing to end
        if call.name == "withdraw":
            tokens = by_request[call.session, call.args[0]]
            if call.session.is_lease or (tokens and claims[tokens[-1]].is_provisional):
                part.add(call, _may_withdraw, frozenset(tokens))
                continue
            token = tokens[-1] if tokens else 0
        elif call.name == "break_lock":
            token = call.output
        elif call.name == "release" or resource.type_name != "election":
            token = call.args[0]
        else:
            token = UNKNOWN  # the command removes candidates, which may include the leader
        if token is UNKNOWN:
            part.add(call, _may_vacate)
        elif token in claims:
            part.add(call, _keep, token, 0)
            if call.is_answered:
                unreleased.pop(token, None)
    ttl_ends = _ttl_ends(resource, claims)
    for token, claim in unreleased.items():
        part.add(session_end(claim, ttl_ends.get(token, NEVER)), _keep, token, 0)


def _ttl_ends(resource: Resource, claims: dict[int, Call]) -> dict[int, float]:
    """Return the earliest time at which each grant's TTL can end."""
    if (position := _TTL_AT.get(resource.type_name)) is None:
        return {}
    ends = {
        token: ttl_end(claim, claim.arg(1 if claim.name == "folkmoot_fire_requested" else position))
        for token, claim in claims.items()
    }
    for call in resource.effective("extend"):
        if (token := call.args[0]) in ends:
            ends[token] = min(ends[token], ttl_end(call, call.arg(1)))
    return ends


def _add_observations(part: Part, resource: Resource, claims: dict[int, Call]) -> None:
    for call in resource.effective(FENCED, "extend", "folkmoot_add_ttl", "proclaim", *_BEGINS):
        if _is_known(call, claims):
            part.add(call, _holds, call.args[0])
    # After a hand-over, the receiving session is listed as the holder even before one of its tasks
    # has claimed the grant.
    certain = {token for token, claim in claims.items() if token < claim.session.took_over_at}
    leased = {token for token, claim in claims.items() if claim.session.is_lease}
    for call in resource.effective("leader", "describe"):
        if resource.type_name == "election":
            leader = call.output if call.name == "leader" else call.output["leader"]
            rows = [leader] if leader else []
        elif len(rows := call.output["holders"]) < call.output["holding"]:
            continue
        tokens = frozenset(row[0] for row in rows)
        unheard = {one for one in tokens & leased if call.index < claims[one].granted_at}
        part.add(call, _listed, (tokens & certain) - unheard, tokens)


def _fire(fired_ms: int, due_ms: int) -> Iterator[int]:
    if due_ms > fired_ms:
        yield due_ms


def schedule(resource: Resource) -> Iterator[Part]:
    """Model a schedule: runs never overlap, and each occurrence or request begins at most once."""
    yield from holders(resource)
    part = Part("occurrences", [0], "fired up to {} ms".format)
    requests = Part(
        "requested run", [False] if resource.is_new else [False, True], _describe_request
    )
    for call in resource.effective(*_BEGINS):
        if call.arg(3):
            requests.add(call, _begin_requested)
        else:
            part.add(call, _fire, call.args[1])
    for call in resource.effective("forget", DELETED):
        part.add(call, becomes, 0)
    for call in resource.effective("folkmoot_request", DELETED):
        requests.add(call, becomes, call.name != DELETED)
    yield part
    if requests.operations:
        yield requests


def _begin_requested(is_requested: bool) -> Iterator[bool]:
    if is_requested:
        yield False


def _describe_request(is_requested: bool) -> str:
    return "a run is requested" if is_requested else "no run is requested"
