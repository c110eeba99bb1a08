"""Mutation testing: do the tests notice small mistakes? See docs/internals/mutation-testing.md.

The runner measures each test's coverage and CPU time once. For each mutant, it forks and replaces
one function in memory. It runs the fastest two CPU seconds of covering tests (`--budget`), plus all
covering tests in files named after the module, until one fails, hangs or crashes. That test must
pass alone on the original code. The command fails while any mutant is unexplained or untested.
"""
