"""A download of the project in which an operator keeps secrets, for the tests of packaging."""

import shutil

from tests.support.processes import ROOT

TOKEN = "planted-token-4711"
WARNING = "built from a clone with an edited config/gossipd.toml"
_ADDED = (
    *("cluster.secret", "hosts.txt", "NOTICE", "requirements/private.txt", "tools/deploy.sh"),
    *("config/cluster.secret", "config/web-7.pass", "config/secret", "config/.env", "config/site.toml"),
    *("config/gossipd.toml.bak", "config/tls/node.key", "config/templates/site.j2"),
    *(
        "docs/RUNBOOK.md",
        "docs/examples/site.py",
        "gossip/site_settings.py",
        "gossip/._version.py",
        "gossip/common/config/site.toml",
    ),
)


def copy_project(directory):
    """Copy what the builds need into a new directory without `.git`, and return it."""
    for name in ("gossip", "config", "docs", "deb", "requirements", "tools"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in (
        "gossipd.py",
        "hatch_build.py",
        "Makefile",
        "pyproject.toml",
        "requirements.txt",
        "README.md",
        "CHANGELOG.md",
    ):
        shutil.copy(ROOT / name, directory)
    return directory


def plant_secrets(clone):
    """Put `TOKEN` into new files all over a clone, and into its settings files."""
    for name in _ADDED:
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text(f"# {TOKEN}\n")
    with (clone / "config/gossipd.toml").open("a") as default:
        default.write(f'[notify]\nurls = ["http://127.0.0.1:9/{TOKEN}"]\n')
    sample = clone / "config/production.toml"
    sample.write_text(sample.read_text().replace("TOKEN", TOKEN))


def find_secrets(directory):
    """Return the files under a directory that contain `TOKEN`."""
    return [path for path in directory.rglob("*") if path.is_file() and TOKEN.encode() in path.read_bytes()]
