"""Coverage-guided fuzzing of all that reads foreign bytes: see docs/internals/fuzzing.md.

To add a target, decorate a function with `@target(seeds, *errors)`. Import the code under test at
the top of the module: later imports are not instrumented, and the corpus will not grow. The corpus
persists in `build/inputs`. The mutator understands msgpack, and can change one value at a time.
"""
