"""File locks by which a process proves to every server of a directory that it is running.

A proof belongs to one session, and is named by the hash of that session's secret.
"""

import sys

__all__ = ["PROOF_FILE", "ProcessProof", "ProofReader"]

if sys.platform == "linux":
    from folkmoot.runtime.system.mapped_proof import PROOF_FILE, ProcessProof, ProofReader
else:
    from folkmoot.runtime.system.file_proof import PROOF_FILE, ProcessProof, ProofReader
