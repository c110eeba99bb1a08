"""One session's large frames on a throttled leader."""

from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group, Kind
from folkmoot.core.replica.serving.command_throttle import CommandThrottle

RATE = 8192


def frame(session, sequence, size):
    return Group(Kind.COMMANDS, 1, COMMANDS_HEADER.pack(session, sequence, 0, 0) + bytes(size))


def test_a_large_frame_does_not_delay_the_releases_of_other_sessions():
    throttle, large, release = CommandThrottle(), frame(1, 1, 1 << 20), frame(2, 1, 20)
    assert throttle.admit([large, frame(1, 2, 1 << 20), frame(1, 3, 20)], RATE, 0) == [large]
    assert throttle.admit([release], RATE, 0.1) == [release]


def test_small_frames_neither_exceed_the_rate_nor_starve_large_ones():
    throttle, large = CommandThrottle(), [frame(1, n, 5 * RATE) for n in (1, 2)]
    passed = throttle.admit([*large, *(frame(2, n, 100) for n in range(5000))], RATE, 0)
    for tenths in range(1, 301):
        passed += throttle.admit([], RATE, tenths / 10)
    assert large[1] in passed
    assert sum(len(one.payload) for one in passed) <= 31 * RATE
