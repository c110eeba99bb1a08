"""Work distribution: `Queue`, `Topic` and `Schedule`.

A queue's task and a topic's durable cursor are grants: one session holds each at a time, and
another can take over when that session ends.

Within `primitives`, it may import `maps`, `base`, `watching` and `values`.
"""
