"""A model checker that visits every state of three real `Raft` objects within small bounds.

    scopes.py       the bounds of each search
    server.py       one server, its disk, and the steps that it can take
    properties.py   the safety properties
    explorer.py     the search
    execution.py    a single run, to replay and shorten a trace
    planted.py      bugs that the search must find

docs/internals/model-checking.md says what the result does and does not cover.
"""
