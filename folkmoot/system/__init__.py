"""Everything that differs between Linux, macOS and Windows.

Other packages call these functions and never test the platform themselves. Failures are raised as
`OSError`. docs/internals/platforms.md lists the mechanisms and what each one assumes.

Imports nothing from the rest of Folkmoot. A starting background server imports `disk`, `locks` and
`processes` before it takes its first lock, so keep their imports light.
"""
