"""A server's process gives back what the C library keeps."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import psutil
from folkmoot.server import garbage_collector

garbage_collector.GIVE_BACK_BYTES_MAX = {bound}
blocks = [b"x" * 60_000 for _ in range(1000)]
del blocks[::2]
before = psutil.Process().memory_info().rss
garbage_collector.give_back()
print((before - psutil.Process().memory_info().rss) >> 20)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.parametrize(("bound", "gives"), [(1 << 40, True), (1 << 20, False)])
def test_gaps_between_what_is_used_go_back_unless_that_could_take_long(
    bound: int, gives: bool
) -> None:
    given_mib = int(subprocess.check_output([sys.executable, "-c", PROGRAM.format(bound=bound)]))
    assert (given_mib >= 20) is gives
