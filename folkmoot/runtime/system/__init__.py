"""The operations that differ between Linux, macOS and Windows.

Other packages call these functions instead of testing the platform, apart from a few checks for
Linux in `cli/jobs` and `server/self_report.py`. Failures are raised as `OSError`.
docs/internals/platforms.md lists the mechanisms and what each one assumes.

Imports nothing from the rest of Folkmoot. A starting background server imports `disk`, `locks` and
`processes` before it takes its first lock, so keep their imports light.
"""
