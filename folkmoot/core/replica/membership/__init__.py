"""Founding, joining and leaving a cluster.

`MemberLifecycle` tracks this server's membership, `PeerHandshake` verifies other members, and
`MemberChanges` plans the leader's changes. One change runs at a time, member IDs are never reused,
and no other frame passes between members before the handshake.

Pure: no I/O, no clock, no randomness.

Imports no other subpackage of the replica.
"""
