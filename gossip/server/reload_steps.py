"""The steps in which the parts of a node take on new settings: a two-phase commit.

Every participant finishes a step before the next step begins. So a participant can refuse the settings
whatever its position, and no other has changed anything by then.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack

from msgspec import Struct

from gossip.common.config.errors import ConfigError
from gossip.common.presentation.phrases import describe_import_error
from gossip.core.settings import SettingDifference, Settings


class SettingsUpdate(Struct, frozen=True):
    """The settings to switch to. A participant adds to `changes` if the contents of its files differ."""

    settings: Settings
    changes: list[SettingDifference]
    needs_restart: tuple[SettingDifference, ...] = ()
    warnings: list[str] = []  # about the effects of the switch; participants add to this too


class Participant(Struct, frozen=True, kw_only=True):
    """What one part of a node does in each step. Only `prepare` may raise.

    on_request: learns of the attempt before the settings are read, so even if they turn out to be invalid.
    prepare: reads and opens what the settings need, but uses none of it yet. Raises ConfigError to refuse.
    switch: puts the update into effect. Runs if nobody has refused, even if no setting has changed.
    settle: releases what is not in use. Always runs, even if `prepare` has not.
    """

    on_request: Callable[[], object] = lambda: None
    prepare: Callable[[Settings], object] = lambda _: None
    switch: Callable[[SettingsUpdate], object] = lambda _: None
    settle: Callable[[], object] = lambda: None


def run_steps(participants: Sequence[Participant], plan: Callable[[], SettingsUpdate]) -> SettingsUpdate:
    """Apply and return the update that `plan` makes. Raises the ConfigError of `plan` or of a participant.

    The participants prepare and switch in the given order, and settle in reverse.
    """
    participants = tuple(participants)  # a switch may start a feature, which takes part from the next time
    with ExitStack() as settling:
        for participant in participants:
            participant.on_request()
            settling.callback(participant.settle)
        try:
            update = plan()
            for participant in participants:
                participant.prepare(update.settings)
        except ImportError as error:  # the settings turn on a feature, such as a log file
            raise ConfigError(describe_import_error(error)) from None
        for participant in participants:
            participant.switch(update)
    return update
