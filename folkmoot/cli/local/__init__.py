"""Local clusters: the `up` and `demo` commands.

`LocalCluster` and `LocalServer` (`processes.py`) run real servers as child processes.
`folkmoot.testing` uses them too.

May import the other CLI subpackages.
"""
