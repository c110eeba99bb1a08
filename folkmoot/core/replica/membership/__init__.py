"""Bootstrapping a cluster, changing its members, and upgrading them.

Raft carries out configuration changes. This package decides which changes to make, and which
servers count as members. One change runs at a time, member IDs are never reused, and no other frame
passes between two members before their handshake.

The modules follow a server's life, and are best read in this order:

1. `lifecycle.py`: `MemberLifecycle` tracks whether this server is bootstrapping, is a member, or
   must stop.
2. `founding.py`: the initial members agree on a cluster ID before any of them votes.
3. `handshake.py`: `PeerHandshake` verifies the other end of each link, and records the addresses
   that it announces. `duplicate_members.py` detects copied data directories.
4. `changes.py`: on the leader, `MemberChanges` adds, promotes and removes members, and writes their
   announcements into the configuration.
5. `machine_versions.py`: `MemberTypes` tracks the state machines that each member supports.
   `upgrade.py` raises the feature level once all members support it.

`status.py` reports all of this to operators. See also docs/internals/members.md.

Pure: no I/O, no clock, no randomness.

Imports no other subpackage of the replica.
"""
