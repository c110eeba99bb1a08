"""A model checker that visits every state of three real `Raft` objects within small bounds.

    scopes.py       the bounds of each search
    server.py       one server, its disk, and the steps that it can take
    properties.py   the safety properties
    explorer.py     the search
    execution.py    a single run, to replay and shorten a trace
    planted.py      bugs that the search must find

docs/internals/model-checking.md says what the result does and does not cover.

Each leader appends one entry when it is elected, so logs can conflict in a scope without writes.

In a trace, `after=0/t0` is the index and term of the preceding entry, and `[1..1 t1]` a range of
entries with their term. `round` numbers the leader's heartbeats, and `for` is the election's term.
A replay exits with 1 if the violation recurs, 0 if it does not, and 2 if a step is not possible
with the present code. Through make, any failure exits with 2.
"""
