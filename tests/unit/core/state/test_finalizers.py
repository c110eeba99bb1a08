"""Python discards an exception in a finalizer, so those of queues and topics run no Python code."""

import sys

import pytest

from folkmoot.core.util import disposal
from folkmoot.primitives.base.retained import Retained
from folkmoot.primitives.messaging._queue_order import QueueOrder


@pytest.mark.parametrize("kind", [QueueOrder, Retained])
@pytest.mark.parametrize("is_constructed", [True, False])
def test_an_interrupt_cannot_reach_a_finalizer(kind, is_constructed):
    calls, previous = [], sys.getprofile()
    with disposal.in_steps():
        subject = kind() if is_constructed else kind.__new__(kind)
        sys.setprofile(lambda frame, event, _: event == "call" and calls.append(frame.f_code))
        del subject
        sys.setprofile(previous)
    assert not calls
