"""The entry point of `python -m tools.search`."""

import sys

from tools.search.command import main

sys.exit(main(sys.argv[1:]))
