"""Replicated access rules, tokens and quotas.

`Policy` holds the rules, `Authorizer` checks operations against them, and `Quotas` tracks usage. A
command is authorized by the rules in force at its log entry.

Pure: no I/O, no clock, no randomness.

May import `core.state`, but sees the resource directory only through `ResourceLookup`.
"""
