"""Mutation testing: do the tests notice small mistakes? See docs/internals/mutation-testing.md."""
