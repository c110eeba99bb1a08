"""Coverage-guided fuzzing of all that reads foreign bytes: see docs/internals/fuzzing.md."""
