"""The client side of grants. `base/grant_queue.py` is the server side.

A claim is a request for a lock, permits, a leadership or a job, from the moment that it is sent
until it ends. The central rule is that code under a grant is told to stop before the cluster can
expire the grant. Read the modules in the order in which a claim passes through them:

1. `claim.py`: `Claim` tracks the state of one request, driven by responses and events.
2. `acquire.py`: `Acquisition` sends the request, and waits for the grant or withdraws it.
3. `guarded_grant.py`: `Grant` is the object that the application holds.
4. `guard.py`: a `Guard` records which task or thread relies on the grant, and how to stop it.
5. `enclosing.py`: a callback, worker or campaign follows the grants around its block.
6. `drain.py`: a close, exit or hand-over stops the guarded code and waits for it.

`lease.py`, `lease_state.py`, `lease_claim.py` and `lease_undo.py` extend this to grants that
outlive a session. Their rules are in `client/session/lease_states.py`.

Within `primitives`, this package may import `base`, `watching` and `values`.
"""
