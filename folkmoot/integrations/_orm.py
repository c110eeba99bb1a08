"""What a fence needs of SQLAlchemy's sessions, whose cached objects may predate the fence."""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy import NestedTransaction
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.orm.attributes import instance_state
from sqlalchemy.orm.exc import ObjectDeletedError
from sqlalchemy.orm.session import _sessions

from folkmoot import UsageError

_DROP_FILTERS = "selectin", "subquery"
"""The loading strategies whose filters SQLAlchemy does not repeat in a reload."""


def is_session_transaction(savepoint: NestedTransaction) -> bool:
    """Return whether a savepoint is the whole transaction of a session, as in a joined test.

    SQLAlchemy has no public way from a connection to its session.
    """
    sessions = filter(None, (reference() for reference in _sessions.valuerefs()))
    roots = filter(None, (session.get_transaction() for session in sessions))
    return any(one[1] is savepoint for root in roots for one in [*root._connections.values()])  # noqa: SLF001


def reload_objects(session: Session | scoped_session[Session]) -> None:
    """Flush changes to persistent objects, then reload every attribute that was loaded.

    Expiring is not enough: neither an `AsyncSession` nor a closed session can load on access.
    """
    if isinstance(session, scoped_session):
        session = session()
    if session._flushing:  # noqa: SLF001 - in a flush hook, expiring would discard the changes
        return
    if session.dirty or session.deleted:
        session.flush()
    loaded = [(instance, _loaded_names(instance)) for instance in session.identity_map.values()]
    for instance, names in loaded:
        _check_filters(instance, names)
    session.expire_all()
    with session.no_autoflush:  # new objects may still be incomplete
        for instance, names in loaded:
            with suppress(ObjectDeletedError):  # it stays expired, and raises when it is used
                for name in names:
                    _load(session, instance, name)


def _check_filters(instance: object, names: list[str]) -> None:
    """Raise UsageError if a reload would drop the `and_()` filter of a loaded relationship."""
    state = instance_state(instance)
    for step in (step for option in state.load_options for step in getattr(option, "context", ())):
        if step._extra_criteria and dict(step.strategy or ()).get("lazy") in _DROP_FILTERS:  # noqa: SLF001
            relationship = step.path[-2]
            if relationship.key in names and state.mapper.isa(relationship.parent):
                raise UsageError(
                    f"fence() reloads {relationship}, which would drop its and_() filter: load it "
                    "after the last fence, or call session.expire_all() first"
                )


def _loaded_names(instance: object) -> list[str]:
    """Return the names of the loaded attributes. Columns come first, because loading one detects a
    deleted row.
    """
    state = instance_state(instance)
    attributes = (*state.mapper.column_attrs, *state.mapper.relationships)
    return [attribute.key for attribute in attributes if attribute.key in state.dict]


def _load(session: Session, instance: object, name: str) -> None:
    try:
        getattr(instance, name)
    except ObjectDeletedError:
        raise
    except InvalidRequestError:  # a relationship with lazy="raise" needs an explicit refresh
        session.refresh(instance, [name])
