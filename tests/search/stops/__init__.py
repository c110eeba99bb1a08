"""Stops random async bodies at random moments, and checks the rules of `runtime/cancellation`.

bodies   makes, shrinks and prints the bodies
running  runs one under a grant in virtual time, and records when each statement ran
rules    finds what looks wrong in a run, and the exemptions that apply
search   compares those suspects with `asyncio.timeout` and a plain anyio scope
"""
