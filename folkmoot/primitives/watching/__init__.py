"""Delivers a resource's events to watches, subscriptions and callbacks.

`Subscriptions` indexes subscribers by key filter. In the client, a `Feed` passes each event to the
matching `Watch` objects. Buffers are bounded: a reader that falls behind catches up from the
servers, in a background `Fetch`, or is told of the gap. Work that grows with the data runs in steps
(`pacing.py`).

Within `primitives`, it may import `base`, `values` and the topic's machine.
"""
