"""The cause that is recorded when a session or a lease ends."""

import pytest

from tests.support.state.leases import new_log, open_lease, scope


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_lease_counts_as_released_only_if_its_holder_closed_it(is_closed):
    log = new_log()
    client = log.client()
    lease = log.mux.sessions.get(open_lease(client))
    if is_closed:
        client.do(0, "close_lease", fence=scope(lease.id))
    log.tick(10_000)
    assert (lease.ended, lease.is_released) == (True, is_closed)


def test_an_end_by_an_operator_is_not_attributed_to_unread_events():
    log = new_log()
    client = log.client()
    log.client().do(0, "end_session", client.id)
    assert log.mux.journal.ended[client.id].why == "ended by an operator"
