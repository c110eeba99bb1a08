"""An error's HTTP status does not depend on the words that the client gives it."""

import pytest

from folkmoot import LimitExceeded
from folkmoot.client.session.session import reword
from folkmoot.core.state.applying import transactions
from folkmoot.gateway.problems import problem_of


def test_a_transaction_with_too_many_events_is_not_to_be_retried():
    with pytest.raises(LimitExceeded) as caught:
        transactions._checked_events(transactions.EVENTS_MAX + 1)
    reword(caught.value, "map", "m")
    assert problem_of(caught.value).status == 400


def test_a_name_cannot_pose_as_another_limit():
    error = LimitExceeded("the queue has 5 items, which is its size")
    reword(error, "queue", "this transaction may wait")
    problem = problem_of(error)
    assert problem.status == 429
    assert problem.document["detail"] == (
        "queue 'this transaction may wait': full (size=5); retry later, or raise the size with "
        "`folkmoot configure`"
    )
