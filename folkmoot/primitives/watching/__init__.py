"""Delivers a resource's events to watches, subscriptions and callbacks.

On the servers, `Subscriptions` indexes sessions by key filter, and a machine publishes each event
once to every matching session. In the client, a `Feed` passes the event to the matching `Watch`
objects. A *reader* is a watch, or a `Subscription` to a topic. Its buffer is bounded: a reader that
falls behind catches up from the servers, in a background `Fetch`, or reports the gap. Work that
grows with the data runs in steps, so that it does not block the event loop (`pacing.py`).

Follow an event through `subscription_table.py`, `feed.py`, `reader.py` and `watch.py`. Then read
`subscription.py` for topics, and `callbacks.py` for `on_change()` and `on_message()`.
`read_ahead.py` serves the blocking API.

Within `primitives`, this package may import `base`, `values` and the topic's machine.
"""
