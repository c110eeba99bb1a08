"""Equal keys of `exclusive()` take the same lock, or are refused."""

from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from http import HTTPStatus
from ipaddress import ip_address
from pathlib import PurePosixPath
from uuid import UUID

import pytest

import folkmoot
from folkmoot.api.lock_names import lock_chooser

NINE = datetime(2027, 1, 5, 9, tzinfo=UTC)


def lock_for(key, value):
    return lock_chooser(str, "report", key)(lambda subject: None)((value,), {})


@pytest.mark.parametrize("key", ["{subject}", lambda subject: subject])
@pytest.mark.parametrize(
    "value",
    [
        *("a", b"a", 7, True, None, UUID(int=7), date(2027, 1, 5), NINE, NINE.replace(tzinfo=None)),
        *(HTTPStatus.OK, PurePosixPath("a/b"), ip_address("::1"), ("a", 7), [(1, "b")]),
    ],
    ids=repr,
)
def test_a_stable_key_names_its_lock(key, value):
    assert lock_for(key, value) == f"report/{value}"


@pytest.mark.parametrize("key", ["{subject}", "{subject!r:>9}", lambda subject: subject])
@pytest.mark.parametrize(
    "value",
    [
        *({"a": 1}, {1}, 7.0, Decimal("7.00"), object(), ("a", 7.0)),
        NINE.astimezone(timezone(timedelta(hours=1))),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_key_with_several_texts_is_refused(key, value):
    with pytest.raises(folkmoot.UsageError, match="can differ between equal values"):
        lock_for(key, value)


def test_a_format_gives_equal_values_one_text():
    names = {lock_for("{subject:.2f}", value) for value in (7, 7.0, Decimal("7.000"))}
    assert names == {"report/7.00"}
