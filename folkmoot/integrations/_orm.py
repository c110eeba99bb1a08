"""Reloading of a SQLAlchemy session, whose cached objects may predate the fence."""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.orm.attributes import instance_state
from sqlalchemy.orm.exc import ObjectDeletedError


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
    session.expire_all()
    with session.no_autoflush:  # new objects may still be incomplete
        for instance, names in loaded:
            with suppress(ObjectDeletedError):  # it stays expired, and raises when it is used
                for name in names:
                    _load(session, instance, name)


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
