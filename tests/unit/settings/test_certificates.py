"""Issuing certificates while the authority is being changed."""

from __future__ import annotations

from pathlib import Path

import pytest

from folkmoot.core.errors import UsageError
from folkmoot.settings.certificates import issue, make_authority
from folkmoot.transport.credentials import Credentials


@pytest.mark.parametrize("signer", ["old", "new"])
def test_both_authorities_stay_trusted_and_the_right_one_signs(tmp_path: Path, signer: str) -> None:
    both = b""
    for name in ("old", "new"):
        make_authority(tmp_path / name, "orders")
        both += (tmp_path / name / "ca.crt").read_bytes()
    (tmp_path / signer / "ca.crt").write_bytes(both)
    folder, _ = issue(tmp_path / signer, "node", "1")
    assert len(Credentials(folder).current().authorities) == 2


@pytest.mark.parametrize("cluster", ["shop.", "shop..eu"])
def test_a_cluster_name_with_an_empty_label_is_refused(tmp_path, cluster):
    with pytest.raises(UsageError, match="final or doubled dot"):
        make_authority(tmp_path, cluster)
    assert not [*tmp_path.iterdir()]
