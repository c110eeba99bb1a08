"""The archives that `old_data.py` wrote, each named after a version or a commit.

b0092ac6                 MANIFEST 1: no snapshots or backups
ef5a9e7b                 MANIFEST 2
0.1.0                    MANIFEST 2 with new session records
0.2.0, 0.3.0, b5d269ed   MANIFEST 3
0.4.0, 581bcc88          MANIFEST 3 at feature level 3
0.5.0                    MANIFEST 3 at feature level 4
0.6.0                    MANIFEST 3 at feature level 5
0.7.0                    MANIFEST 3 at feature level 6
0.8.0                    MANIFEST 3 at feature level 7, with `outcomes` and the past in `rescue`
0.9.0 to 0.9.3           MANIFEST 3 at feature level 8
0.10.0                   MANIFEST 3 at feature level 9
0.11.0                   MANIFEST 3 at feature level 10
"""

import json
import tarfile
from pathlib import Path

import pytest

from tests.releases.released import RECENT, RELEASES

HERE = Path(__file__).parent
RECORDED = HERE.parent / "data/releases"
ARCHIVES = sorted(path.name.removesuffix(".tar.xz") for path in RECORDED.glob("*.tar.xz"))
RECENT_FIXTURES = tuple(RELEASES[commit].fixtures for commit in RECENT)


def older_ones_rotate(releases):
    """Return parameters that test the recent releases in every run, and the others in turn."""
    return [
        pytest.param(one, marks=() if one in RECENT else pytest.mark.rotating) for one in releases
    ]


def extract(release, directory):
    """Unpack a release's files, and return the content that the release read from them."""
    with tarfile.open(RECORDED / f"{release}.tar.xz") as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        tar.extractall(directory)
    return json.loads((directory / "expected.json").read_text())
