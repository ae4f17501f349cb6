"""A comment marks an unfinished rotation, so both versions must recognise what the other has written."""

from gossip.common.config.secret_file import ROTATION_UNFINISHED_MARK
from tests.compat.released_version import PREVIOUS, run_there

PRINT_MARK = "from gossip.common.config import secret_file; print(secret_file.ROTATION_UNFINISHED_MARK)"


def test_the_release_has_the_same_mark():
    assert run_there(PREVIOUS.commit, "-c", PRINT_MARK) == f"{ROTATION_UNFINISHED_MARK}\n"
