"""Rules for the samples of collectors that the tests cannot install."""

import re
import tomllib

from tests.support.log.collectors import SAMPLES


def test_vectors_components_have_unique_names_and_existing_inputs() -> None:
    """This includes the sink that is commented out."""
    text = re.sub(r"(?m)^# (?=\[|[\w.]+ = )", "", (SAMPLES / "vector.toml").read_text("utf-8"))
    sample = tomllib.loads(text)
    names = [*sample["sources"], *sample["transforms"], *sample["sinks"]]
    assert len(names) == len(set(names)) == 4
    for component in (*sample["transforms"].values(), *sample["sinks"].values()):
        assert set(component["inputs"]) <= {*sample["sources"], *sample["transforms"]}
