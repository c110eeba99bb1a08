"""Which sessions may have lost their clients, as machines are told."""

from tests.support.core.members import Members


def test_a_session_is_overdue_for_a_timeout_after_an_election_whatever_is_heard_of_it() -> None:
    """Reproduces attempts of a queue's item that were used up by signs of life from before."""
    world = Members(1)
    world.start()
    world.run(2.0)
    world.open()
    state = world.leader.replica.multiplexer
    session, context = state.sessions.get(world.session), state._frame.context
    assert session is not None
    session.timeout_ms, opened_at = 1000, session.opened_at

    def is_overdue(after_ms: int, *, silent_ms: int) -> bool:
        context.time = opened_at + after_ms
        session.last_seen = context.time - silent_ms
        return context.is_overdue(session.id)

    assert [is_overdue(600, silent_ms=ms) for ms in (500, 501)] == [False, True]
    state.sessions.floor = opened_at
    assert [is_overdue(ms, silent_ms=0) for ms in (0, 1000, 1001)] == [True, True, False]
    state.sessions.floor = opened_at - 1
    assert not is_overdue(0, silent_ms=0), "it was opened after the election"
