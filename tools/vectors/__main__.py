"""Rewrite docs/internals/protocol-vectors.json."""

import json

from tools.vectors.cases import VECTORS_FILE, build_vectors

if __name__ == "__main__":
    VECTORS_FILE.write_text(json.dumps(build_vectors(), indent=1) + "\n", "utf-8")
