"""Helpers for testing that a client closes unreferenced resources without the cycle collector."""

import gc
from contextlib import contextmanager

import pytest

from folkmoot.client.session import timeouts
from folkmoot.primitives.maps import view_follower


@contextmanager
def without_collector():
    """Disable the cycle collector, and shorten the intervals after which references are dropped."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timeouts, "SWEEP_INTERVAL_S", 0)
        patch.setattr(view_follower, "_CODEC_CHECK_S", 0.01)
        gc.disable()
        try:
            yield
        finally:
            gc.enable()


def open_resources(cluster):
    """Return the names of the resources whose handles are alive."""
    return [handle.name for handle in cluster.client.core.targets.handles()]
