"""Handles administrative requests.

`AdminRequests` authorizes, dispatches and audits them. `StatusReport`, `MemberRequests` and
`SessionRequests` implement them. Each server answers only for itself.

Pure: no I/O, no clock, no randomness.

Of the replica's subpackages, it may import `serving` and `membership`.
"""
