"""Compares the scheduler integrations with the plain schedulers, through failovers and both
changes of the clock.

clocks  chooses a time zone, and a start shortly before its clock changes
jobs    runs APScheduler under `only_one()` beside a plain scheduler
events  compares the runs and misses of rare jobs with those of the previous release
beats   runs Folkmoot's Celery beat beside Celery's own
"""
