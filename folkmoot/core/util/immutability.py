"""Decides whether callers can safely share a decoded value."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

import attrs

from folkmoot.core import lazy_attrs

_SCALARS = frozenset(
    {type(None), bool, int, float, str, bytes, date, datetime, time, timedelta, Decimal, UUID}
)


@lazy_attrs.frozen
class _Frozen:
    pass


def is_immutable(value: Any) -> bool:
    """Whether the value and everything in it are known to be immutable."""
    kind: Any = type(value)
    if kind in _SCALARS or isinstance(value, Enum | PurePath):
        return True
    parts: Iterable[object]
    if isinstance(value, tuple | frozenset):
        parts = value
    elif getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        parts = (getattr(value, field.name, None) for field in dataclasses.fields(value))
    elif kind.__setattr__ is _Frozen.__setattr__:  # all frozen attrs classes share this method
        parts = (getattr(value, field.name, None) for field in attrs.fields(kind))
    elif hasattr(kind, "__pydantic_validator__") and getattr(kind, "model_config", {}).get(
        "frozen"
    ):
        parts = (part for _, part in value)
    else:
        return False
    return all(map(is_immutable, parts))


def is_flat(value: Any) -> bool:
    """Whether a shallow copy of the value shares nothing mutable with it."""
    if type(value) is dict:
        return all(map(is_immutable, value.items()))
    return type(value) in (list, set) and all(map(is_immutable, value))
