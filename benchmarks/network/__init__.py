"""Network faults between separate hosts: `python -m benchmarks.network --help`."""
