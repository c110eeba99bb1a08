"""Signs of life of a session with a timeout of 30 s; doubts about a server; outages."""

from __future__ import annotations

import pytest

from folkmoot.client.session.addresses import NEVER
from folkmoot.client.session.liveness import Doubt, Outage, SignsOfLife
from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.client_frames import RESUMED
from folkmoot.core.protocol.unacknowledged_bytes import ANSWER_BYTES, RESULTS_BYTES

LIMITS = LimitsConfig()


def signs_of_life() -> SignsOfLife:
    """Of a session that was asked for at time 100."""
    heartbeats = SignsOfLife(0.1, LIMITS)
    heartbeats.begin(30.0, 100.0)
    return heartbeats


# the client's signs


def test_without_a_session_no_sign_is_due_and_there_is_no_time_to_spare() -> None:
    heartbeats = SignsOfLife(0.1, LIMITS)
    assert (heartbeats.due_at, heartbeats.freshness(0.0)) == (NEVER, 0.0)
    heartbeats.forget()
    assert heartbeats.due_at == NEVER


def test_silence_makes_a_sign_due_then_overdue_then_doubtful_and_ends_before_the_timeout() -> None:
    heartbeats = signs_of_life()
    assert (heartbeats.due_at, heartbeats.at_risk_at, heartbeats.local_deadline) == (
        110.0,
        120.0,
        127.0,
    )
    assert (heartbeats.is_overdue(114.9), heartbeats.is_overdue(115.0)) == (False, True)


@pytest.mark.parametrize(("now", "freshness"), [(99, 1), (100, 1), (105, 0.5), (110, 0), (120, 0)])
def test_leisure_runs_out_until_the_next_sign_is_due(now: float, freshness: float) -> None:
    assert signs_of_life().freshness(now) == freshness


def test_the_next_sign_is_due_a_third_of_the_timeout_after_a_keep_alive_or_a_command() -> None:
    heartbeats = signs_of_life()
    heartbeats.number_keep_alive(110.0)
    assert heartbeats.due_at == 120.0
    heartbeats.acknowledged(112.0)
    assert heartbeats.due_at == 122.0


def test_after_resuming_a_sign_is_due_soon_by_the_timeout_that_the_server_says() -> None:
    heartbeats = signs_of_life()
    heartbeats.resume(60.0, 105.0)
    assert (heartbeats.due_at, heartbeats.local_deadline) == (111.0, 154.0)


def test_an_acknowledgement_of_resuming_counts_only_on_a_connection_that_resumed() -> None:
    heartbeats = signs_of_life()
    heartbeats.kept(RESUMED)
    heartbeats.resume_sent(105.0)
    heartbeats.forget()
    heartbeats.kept(RESUMED)
    assert heartbeats.local_deadline == 127.0
    heartbeats.resume_sent(106.0)
    heartbeats.kept(RESUMED)
    assert heartbeats.local_deadline == 133.0


@pytest.mark.parametrize("what", ["events", "bytes of events", "bytes of answers"])
def test_a_sign_is_due_at_once_when_a_small_share_of_what_servers_keep_is_exceeded(
    what: str,
) -> None:
    heartbeats = signs_of_life()
    for _ in range(2):
        heartbeats.received_events(LIMITS.session_events_max // 256, 0)
        heartbeats.received_events(0, LIMITS.session_event_bytes_max // 256)
        beside_bytes = 2 * RESULTS_BYTES + 10 * ANSWER_BYTES
        heartbeats.received_results(4, 0)
        heartbeats.received_results(6, LIMITS.session_result_bytes_max // 8 - beside_bytes)
        assert heartbeats.due_at == 110.0
        if what == "bytes of answers":
            heartbeats.received_results(0, 0)
        else:
            heartbeats.received_events(what == "events", what == "bytes of events")
        assert heartbeats.due_at < 100.0
        heartbeats.sent()
        assert (heartbeats.due_at < 100.0) == (what == "bytes of answers"), (
            "those need a keep-alive"
        )
        heartbeats.number_keep_alive(100.0)


def test_data_from_a_lost_connection_triggers_no_heartbeat() -> None:
    heartbeats = signs_of_life()
    heartbeats.received_events(LIMITS.session_events_max, 0)
    heartbeats.received_results(1, LIMITS.session_result_bytes_max)
    heartbeats.forget()
    heartbeats.received_results(0, LIMITS.session_result_bytes_max // 8 - RESULTS_BYTES)
    assert heartbeats.due_at == 110.0


# the server's signs


def trusting() -> Doubt:
    """A server that has 8 s for an answer, and owes none."""
    failure_detector = Doubt()
    failure_detector.set_limit(8.0)
    return failure_detector


def test_a_silent_server_is_asked_at_half_time_and_has_the_other_half_from_then_on() -> None:
    failure_detector = trusting()
    failure_detector.expect_response(100.0)
    failure_detector.expect_response(103.0)
    assert failure_detector.due_at == 104.0
    assert failure_detector.ask(110.0)
    assert (failure_detector.is_unresponsive, failure_detector.due_at) == (False, 114.0)
    assert not failure_detector.ask(114.0)
    assert (failure_detector.is_unresponsive, failure_detector.due_at) == (True, NEVER)
    failure_detector.record_progress(120.0, is_pending=True)
    assert (failure_detector.is_unresponsive, failure_detector.due_at) == (False, 124.0)


def test_new_patience_counts_for_what_is_owed_already() -> None:
    failure_detector = trusting()
    failure_detector.expect_response(100.0)
    failure_detector.set_limit(2.0)
    assert failure_detector.due_at == 101.0


def test_postponing_the_failure_detector_does_not_start_it() -> None:
    failure_detector = trusting()
    failure_detector.postpone(99.0)
    assert failure_detector.due_at == NEVER
    failure_detector.expect_response(100.0)
    failure_detector.postpone(103.0)
    assert failure_detector.due_at == 107.0


def test_a_server_that_owes_nothing_else_still_owes_the_answer_to_the_question() -> None:
    failure_detector = trusting()
    failure_detector.expect_response(100.0)
    failure_detector.settled()
    assert failure_detector.due_at == NEVER
    failure_detector.test_now(101.0)
    assert failure_detector.due_at == 101.0
    failure_detector.ask(101.0)
    failure_detector.settled()
    failure_detector.test_now(102.0)
    assert failure_detector.due_at == 105.0


def test_an_outage_is_said_soon_and_then_ever_more_rarely_down_to_every_ten_minutes() -> None:
    outage = Outage()
    assert outage.due_at == NEVER
    outage.begin(100.0)
    assert outage.due_at == 101.75
    for interval_s in (10, 20, 40, 80, 160, 320, 600, 600):
        now = outage.due_at
        outage.warned(now)
        assert outage.due_at == now + interval_s


def test_holding_brings_the_keep_alive_forward_only_within_a_session():
    heartbeats = SignsOfLife(0.1, LIMITS)
    heartbeats.pace(0.0)
    assert heartbeats.due_at == NEVER
    heartbeats = signs_of_life()
    heartbeats.pace(0.0)
    heartbeats.sent()
    assert heartbeats.due_at == 103.0


@pytest.mark.parametrize(
    ("now", "until", "due_at"),
    [(119.0, NEVER, 120.0), (119.0, 119.5, 119.5), (119.0, 119.0, None), (120.0, NEVER, None)],
)
def test_a_late_answer_extends_patience_in_steps_for_ten_limits(now, until, due_at):
    failure_detector = Doubt()
    failure_detector.set_limit(2.0)
    failure_detector.ask(90.0)
    failure_detector.answered_late(100.0)
    failure_detector.record_progress(100.0, is_pending=True)
    failure_detector.ask(118.0)
    assert (failure_detector.due_at if failure_detector.extend(now, until) else None) == due_at
