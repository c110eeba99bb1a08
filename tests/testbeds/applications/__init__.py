"""Whole web applications under a seeded sequence of faults.

Run it with `python -m tests.testbeds.applications --help`.
sites/          one shop each for Flask, FastAPI, and Django with Celery
journal.py      the file in which their processes record what they did
deployment.py   starts and stops the processes and their store
driver.py       sends requests, injects faults and waits for recovery
oracle.py       checks the journal, without any Folkmoot code

`THOROUGH=1 pytest tests/testbeds/applications/test_hosts.py` runs background work under every
server:

hosted/         a Django project with each kind of background work
hosts.py        the table of servers and events
hosted_run.py   takes one server through one event, and checks the journal
"""
