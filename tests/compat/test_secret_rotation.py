"""A comment marks an unfinished rotation, so both versions must recognise what the other has written."""

from gossip.common.config.secret_file import ROTATION_UNFINISHED_MARK, generate_secret
from gossip.ops.deploy.secret_passes import HostPass, reissue_pass
from gossip.server.net.tls.secret import issue_pass
from tests.compat.released_version import PREVIOUS, run_there

PRINT_COMMENT = (
    "from gossip.common.config import secret_file; print(secret_file.ROTATION_UNFINISHED_COMMENT, end='')"
)


def test_the_comment_of_the_release_is_recognised_and_written_into_passes():
    released = run_there(PREVIOUS.commit, "-c", PRINT_COMMENT)
    assert ROTATION_UNFINISHED_MARK in released

    old, new = generate_secret(1), generate_secret(2)
    assert released in reissue_pass(HostPass.parse(issue_pass(["10.0.0.7"], [old])), [new, old])
