"""Replicated access rules, tokens and quotas.

`Policy` holds the rules, `Authorizer` checks operations against them, and `Quotas` tracks usage. A
command is authorized by the rules that are active at its log entry, so all servers decide alike.

Read `policy.py` and `authorizer.py` first. `policy_commands.py` changes the policy, after
`rule_validation.py` has checked new rules. `quotas.py` enforces limits on the totals in `usage.py`.

Pure: no I/O, no clock, no randomness.

May import `core.state`, but sees the resource directory only through `ResourceLookup`.
"""
