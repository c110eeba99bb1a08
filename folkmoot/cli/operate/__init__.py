"""Commands that run and administer servers: status, members, sessions, access and diagnosis.

Reports that the web console also shows belong in `folkmoot.server.reports`.

May import the other CLI subpackages.
"""
