"""Checks in virtual time that durations end as the manual says, also while there is no client.

kinds     starts each kind of duration, and tells whether it has ended
timeline  runs quiet periods, leader changes and restarts, and knows when each duration may end
"""
