"""The client's half of grants. `base/grant_queue.py` is the replicated half.

`claim.py` has the state of one grant, `acquire.py` waits for it, and `guarded_grant.py` is what
users hold. `guard.py` records the code that relies on a grant, and `drain.py` stops that code.
The `lease` modules do the same for grants that outlive a session.
"""
