"""`gossipd follow` is stopped or killed while its `--validate` command runs."""

import pytest

from tests.support.polling import wait_until
from tests.support.processes import HeadlessNode, Process, free_ports


@pytest.fixture
def output(tmp_path):
    (tmp_path / "conf").mkdir()
    return tmp_path / "conf" / "upstream"


@pytest.fixture
def interrupt(spawn, output):
    """Return a function that runs `follow` with a validation that signals `follow` and then fails."""
    seed_port, port = free_ports(2)
    seed = spawn(HeadlessNode, seed_port)
    node = spawn(HeadlessNode, port, "--join", seed.address)
    words = ("follow", "--template", "nginx", "--socket", node.address, "--wait-s", "0")
    wait_until(lambda: spawn(Process, *words, "--output", "-").wait_exit() == 0, "the node to join")

    def run(signal_name, *options):
        validate = f"sh -c 'kill -{signal_name} $PPID; false'"
        return spawn(Process, *words, "--output", str(output), "--validate", validate, *options).wait_exit()

    return run


def test_a_stop_leaves_the_previous_file(interrupt, output):
    output.write_text("good")
    for how, status in {("TERM",): 0, ("TERM", "--once"): 143}.items():
        assert (interrupt(*how), output.read_text()) == (status, "good")


def test_the_start_after_a_kill_rolls_back_unless_the_file_was_repaired(interrupt, output, spawn):
    def start_without_template():
        assert spawn(Process, "follow", "--template", "missing", "--output", str(output)).wait_exit() == 2

    interrupt("KILL")
    assert output.exists()
    start_without_template()
    assert not output.exists()

    interrupt("KILL")
    output.write_text("repaired")
    start_without_template()
    assert output.read_text() == "repaired"

    interrupt("KILL")
    assert output.read_text().startswith("upstream")
    start_without_template()
    assert output.read_text() == "repaired" and [*output.parent.iterdir()] == [output]
