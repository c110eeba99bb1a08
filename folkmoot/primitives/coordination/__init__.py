"""Coordination: `Election`, `Group`, `Registry`, `Latch`, `Barrier` and `DoubleBarrier`.

They build on these mechanisms:

* An election is an exclusive grant, like a lock, with priorities and a value for each candidate.
  `_candidacy.py` runs a candidate in the background.
* `Membership.own()` campaigns in one election for each shard: see `_sharding.py`.
* Groups and registries are maps whose entries belong to a session or lease, and end with it. After
  a lost session, `EphemeralEntry` recreates the session's entry in the client's next session.
* Latches and barriers are `WaitingMachine`s. A waiter's command is stored on the servers, and an
  event completes it when the condition becomes true.

Read `election.py` and `election_machine.py` first. `latch.py` and `group.py`, with their machines,
introduce the waits and the entries.

Within `primitives`, this package may import `maps`, `base`, `grants`, `watching` and `values`.
"""
