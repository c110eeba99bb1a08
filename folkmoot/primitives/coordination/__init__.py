"""Coordination: `Election`, `Group`, `Registry`, `Latch`, `Barrier` and `DoubleBarrier`.

An election has at most one leader. Leadership, memberships and registrations end with their
session; `EphemeralEntry` recreates the last two in the client's next session.

Within `primitives`, it may import `maps`, `base`, `watching` and `values`.
"""
