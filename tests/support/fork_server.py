"""The former name of `launch`, until its last users are converted."""

from tests.support.launch import PORTABLE, run, start

__all__ = ["PORTABLE", "run", "start"]
