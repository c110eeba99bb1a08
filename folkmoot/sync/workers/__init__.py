"""What the blocking API does in the worker processes of web servers and pools.

`preloading.py` recognizes a web server's master, and `sharing.py` lets unpickled copies of a
cluster share one session.

May import `sync`.
"""
