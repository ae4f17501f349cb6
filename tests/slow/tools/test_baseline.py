"""The benchmarks run the release that their tables name."""

from tools.launcher import BASELINE_VERSION, unpack_baseline


def test_the_archive_has_the_release_that_it_is_said_to_have(tmp_path):
    version_file = unpack_baseline(tmp_path).parent / "gossip/version.py"
    assert f'__version__ = "{BASELINE_VERSION}"' in version_file.read_text()
