"""Real servers and clients under real faults: `make faults`. See docs/internals/faults.md."""
