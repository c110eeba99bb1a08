"""The retry policy."""

import pytest

from folkmoot.client.session.retry import is_retried, retry_delay
from folkmoot.core import errors


@pytest.mark.parametrize(
    ("kind", "at_first", "later"),
    [
        (errors.SessionExpired, True, True),
        (errors.OutcomeUnknown, True, True),
        (errors.Overloaded, False, True),
        (errors.StorageFull, False, True),
        (errors.OperationTimeout, False, True),
        (errors.SessionClosed, False, False),
        (errors.PermissionDenied, False, False),
    ],
)
def test_retrying_depends_on_the_error_and_on_earlier_success(kind, at_first, later):
    assert is_retried(kind("x"), is_established=False) is at_first
    assert is_retried(kind("x"), is_established=True) is later


def test_the_backoff_is_capped_and_jittered():
    busy = errors.Overloaded("x")
    assert [retry_delay(busy, n, None, 1) for n in (0, 1, 3, 10**6)] == [0.125, 0.25, 1, 1]
    assert retry_delay(busy, 9, None, 0) == 0.5
    assert retry_delay(errors.SessionExpired("x"), 9, None, 1) == 0


def test_no_delay_exceeds_the_deadline():
    assert retry_delay(errors.Overloaded("x"), 9, 0.1, 1) == 0.1
    assert retry_delay(errors.SessionExpired("x"), 0, 0, 1) is None
