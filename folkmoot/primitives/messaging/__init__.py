"""Work distribution: `Queue`, `Topic` and `Schedule`.

Each primitive has a proxy, which runs in the client, and a state machine, which runs on every
server. The proxy encodes values and sends commands through the log. The machine stores the values
as opaque bytes, and delivers them in results and events.

A queue's job, a topic's durable cursor and a schedule's occurrence are held under grants. Each has
one holder at a time, with a fencing token. When the holder's session ends, a job or cursor passes
to another session, but an occurrence that has begun is not run again.

Read the modules in this order:

* `topic.py` and `topic_machine.py`, which are a good model for a new primitive.
* `queue.py`, `queue_machine.py`, its state in `queue_jobs.py`, and `task.py`, which is the grant
  for one job.
* `schedule.py` and `schedule_machine.py`.
* `job_loop.py`, which runs one job after another, and `worker_pool.py`, which supervises several
  loops. `separation.py` isolates a job that may be crashing its process.

Within `primitives`, this package may import `maps`, `base`, `grants`, `watching` and `values`.
"""
