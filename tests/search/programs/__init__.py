"""Random programs that use the public proxies, in virtual time: see docs/internals/programs.md.

A step asserts with `turn.demand`, checks for faults with `turn.plan.has`, and lists expected errors
in `turn.excused`. Resource settings go in `OPTIONS` in `world.py`. Its `Use` can have a background
`companion`, a final `audit`, and a `tidy` function that removes session-owned data after a round.

`--step nested_forms` runs only nested forms of holding, with either API. Async runs with outages,
deletions or refusals skip the checks of their ending, so the report counts the final writes.

The report also counts the lost holders that were still releasing nested grants when the next holder
began. Its row "never happened" lists the situations that a long run should reach, but did not.
"""
