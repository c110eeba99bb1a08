"""The interfaces and declarations that a state machine is written against.

Pure: no I/O, no clock, no randomness.

Start with `Machine` in core/state/machine.py, which re-exports the decorators and contexts. A
subclass marks its operations with `decorators.py`. When the class is defined, `signature.py` turns
their annotations into argument checks, and `hooks.py` finds the members that merely share a hook's
name. Each operation then receives one of the interfaces in `contexts.py`.

Applications' machines depend on these names, so they must stay compatible. What only the built-in
machines use is in two private bases: `built_in_hooks.py` and `built_in_context.py`.

May import `core.state` and the layers below it.
"""
