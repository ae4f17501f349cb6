"""Detection of key files that every user of the host can read."""

import os
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from gossip.common.config.loader import load_settings
from gossip.server.check_config import check_settings
from gossip.server.problems.security import find_exposed_keys


@pytest.fixture
def directory() -> Iterator[Path]:
    """Yield a world-searchable directory; pytest's own are private."""
    with TemporaryDirectory() as path:
        Path(path).chmod(0o755)
        yield Path(path)


def test_world_readable_key_is_reported_with_a_remedy(directory: Path) -> None:
    secret = directory / "a key"
    secret.write_text("Bearer x")
    sets = [f"log.sinks=https://h/#authorization={secret}", f"node.data_dir={directory}"]
    settings = load_settings(os.devnull, sets)
    for folder_mode, mode, is_exposed in ((0o755, 0o644, True), (0o700, 0o644, False), (0o755, 0o640, False)):
        directory.chmod(folder_mode)
        secret.chmod(mode)
        found = [key.remedy for key in find_exposed_keys(settings)]
        assert found == [f"chmod o-rwx '{secret}'"] * is_exposed
        warning = [
            line
            for line in check_settings(settings)
            if line.startswith("warning: ") and "log.sinks, option auth" in line
        ]
        assert len(warning) == is_exposed


def test_world_readable_tls_key_is_reported_even_in_a_private_directory(tmp_path: Path) -> None:
    key = tmp_path / "key.pem"
    key.touch(0o644)
    tls = [f"tls.{name}={key}" for name in ("ca", "cert", "key")]
    settings = load_settings(os.devnull, ["tls.mode=require", *tls])
    assert [found.setting for found in find_exposed_keys(settings)] == ["tls.key"]
    key.chmod(0o600)
    assert not [*find_exposed_keys(settings)]


@pytest.mark.parametrize(
    "line",
    [
        'notify.urls = ["https://hooks.example/services/B0123KEY4567"]',
        'checks.shop = "https://shop.example/health?token=letmein"',
        'log.sinks = ["https://logs.example/services/letmein0123456789abcdef"]',
        """hooks.run = ["member-failed=curl -H 'Authorization: Bearer letmein' https://h/"]""",
    ],
)
def test_settings_file_that_contains_a_key_counts_as_a_key_file(directory: Path, line: str) -> None:
    file = directory / "gossipd.toml"
    file.write_text(f'node.data_dir = "/data"\n{line}')
    file.chmod(0o644)
    (found,) = find_exposed_keys(load_settings(file), str(file))
    assert (found.setting, found.path) == (line.partition(" ")[0], str(file))
    file.write_text('node.name = "web-1"\nhooks.run = ["member-failed=/usr/local/bin/tell"]\n')
    assert not [*find_exposed_keys(load_settings(file), str(file))]
