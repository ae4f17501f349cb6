"""Code samples from the manual, so that the tests run exactly what users copy."""

import re
from pathlib import Path

from tests.support.processes import ROOT


def shipped(name: str) -> str:
    """Return a file of config/dns."""
    return (ROOT / "config" / "dns" / name).read_text()


def prometheus_samples(heading: str) -> list[str]:
    """Return the YAML blocks under a heading of METRICS.md."""
    text = (ROOT / "docs" / "METRICS.md").read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    return re.findall(r"^```yaml\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def sample(language: str, page: str = "DISCOVERY.md") -> str:
    """Return the one block of code in this language on a page."""
    text = (ROOT / "docs" / page).read_text()
    (found,) = re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return str(found)


def anchors_of(page: Path) -> list[str]:
    """Return a page's link anchors: its headings in lower case, with dashes for spaces."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]
