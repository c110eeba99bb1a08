"""A call's error admits an effect that any of its attempts may have had."""

import pytest

from folkmoot.client.session.outcomes import RATE_PERMIT, READ_ONLY, OutcomeTracker
from folkmoot.core.errors import Overloaded
from tests.support.core.client_driver import client_with_target


@pytest.mark.parametrize(
    ("rule", "is_sent", "applied"),
    [(RATE_PERMIT, True, "maybe"), (RATE_PERMIT, False, "no"), (READ_ONLY, True, "no")],
)
def test_a_refusal_after_an_unanswered_attempt_does_not_deny_its_effect(rule, is_sent, applied):
    client, target = client_with_target()
    tracker = OutcomeTracker(rule)
    tracker.add(client.do(target) if is_sent else client.issue(target))
    with pytest.raises(Overloaded) as raised, tracker:
        raise Overloaded("the server is busy")
    assert raised.value.applied == applied
    assert (RATE_PERMIT.advice in str(raised.value)) == (applied == "maybe")
