"""Patterns for the performance data at the end of a check plugin's output.

The Nagios plugin guidelines give the form `| 'label'=value[unit];[warn];[crit];[min];[max] ...`, where
trailing semicolons are optional. Ordinary output, such as `FAIL | rc=2; not mounted`, has other words too. A
value is `…` if its label looks like a secret's.

The patterns are not compiled here, because a node without checks needs none of them.
"""

from typing import Final

_LABEL: Final = r"(?:'(?:[^']|'')+'|[^\s'=|]++)"
_WITHOUT_THRESHOLDS: Final = rf"{_LABEL}=(?:[U…]|[-+]?[\d.,]++(?:[eE][-+]?\d+)?[^\s\d|;=]*+);?(?:\s++|$)"
# Thresholds are unmistakable, so their value and the data after them may be malformed, as with many plugins.
_WITH_THRESHOLDS: Final = rf"{_LABEL}=[-+\d.U…][^\s|;]*+;[-\d.:~@;]"

DATA_WITH_THRESHOLDS: Final = rf"\|\s*+(?:{_WITHOUT_THRESHOLDS})*{_WITH_THRESHOLDS}[^|]*+$"
# The limit on output may cut a quoted label.
DATA_WITHOUT_THRESHOLDS: Final = rf"\|\s*+(?:{_WITHOUT_THRESHOLDS})+(?:'[^']*+)?$"
