"""Delivers a resource's events to watches, subscriptions and callbacks.

`Subscriptions` indexes subscribers by key filter. In the client, a `Feed` passes each event to the
matching `Watch` objects. Buffers are bounded: a reader that falls behind catches up from the
servers or is told of the gap.

Within `primitives`, it may import `base`, `values` and the topic's machine.
"""
