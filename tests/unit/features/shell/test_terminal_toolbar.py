"""Test the toolbar on a terminal whose cursor position reports arrive late."""

import asyncio
import io

from prompt_toolkit import PromptSession
from prompt_toolkit.application import run_in_terminal
from prompt_toolkit.data_structures import Size
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output.vt100 import Vt100_Output

from gossip.features.shell.toolkit import keep_toolbar_visible
from tests.support.library import run_async_in_thread

ROWS = 10
ASKS = "\x1b[6n"  # where the cursor is
IN_THE_LAST_ROW = f"\x1b[{ROWS};1R"


class Screen(io.StringIO):
    """A fake TTY, because prompt_toolkit requests cursor position reports only from a TTY."""

    def isatty(self) -> bool:
        return True


def test_toolbar_stays_when_a_notice_waited_for_the_cursor_report() -> None:
    screen = Screen()

    async def story() -> None:
        asked = asyncio.Event()
        asking = asyncio.create_task(session.prompt_async(pre_run=asked.set))
        await asked.wait()
        assert ASKS in screen.getvalue()
        notices = run_in_terminal(lambda: screen.write("the news\n"))
        await asyncio.sleep(0)  # it waits for the answer now
        assert "the news" not in screen.getvalue()
        keyboard.send_text(IN_THE_LAST_ROW)
        await notices
        after = screen.getvalue().partition("the news")[2]
        assert ASKS in after and "the status" in after
        keyboard.send_text("\r")
        await asking

    with create_pipe_input() as keyboard:
        output = Vt100_Output(screen, lambda: Size(ROWS, 40), term="xterm")
        session: PromptSession[str] = PromptSession(
            "> ", input=keyboard, output=output, bottom_toolbar="the status"
        )
        keep_toolbar_visible(session)
        run_async_in_thread(story())
