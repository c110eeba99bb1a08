"""Random programs that use the public proxies, in virtual time: see docs/internals/programs.md."""
