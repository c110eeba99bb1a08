"""The bounded log of refused connections."""

import logging

import pytest

from folkmoot.transport.refusal_log import LINES_PER_REASON_MAX, LINES_S, RefusalLog


def test_logging_resumes_after_a_minute_and_counts_the_omitted_refusals(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log = RefusalLog(logging.getLogger("refusals"))
    for _ in range(LINES_PER_REASON_MAX + 2):
        log.add("refused a", "why", 0.0)
    for _ in range(2):
        log.add("refused b", "why", LINES_S)
    assert caplog.messages == [
        *["refused a: why"] * LINES_PER_REASON_MAX,
        "refused b: why (2 earlier refusals were not logged)",
        "refused b: why",
    ]
