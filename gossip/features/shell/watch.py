"""`watch`: a full-screen live view of a node, in place of the prompt.

The view runs in the main greenlet. A second greenlet fetches the node's overview about once a second, so the
keys keep working even if a remote node does not respond. `watch_view` renders the screen.
"""

import asyncio
import codecs
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import gevent
from gevent.pool import Group
from prompt_toolkit.application import Application, run_in_terminal
from prompt_toolkit.filters import Condition
from prompt_toolkit.formatted_text import StyleAndTextTuples
from prompt_toolkit.input import Input
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.keys import Keys
from prompt_toolkit.layout import FormattedTextControl, Layout, Window
from prompt_toolkit.output import Output
from prompt_toolkit.styles import Style

from gossip.common.util.terminal import make_encodable
from gossip.core.text import format_count
from gossip.features.shell.blocking_io import run_coroutine
from gossip.features.shell.remote import Shell
from gossip.features.shell.terminal import suspend
from gossip.features.shell.watch_view import FILTER_MAX, HELP, TextPage, WatchState, render_frame
from gossip.server.commands.overview import NodeOverview

_REFRESH_EVERY_S = 1.0
_BUSY_FRACTION_MAX = 0.2  # share of the node's time spent on overviews; large ones are slow
_FEED_MAX = 200
_NOTICES_AFTER_EXIT = 10  # notices printed at the prompt when the view closes
ESCAPE_TIMEOUT_S = 0.05  # the rest of an escape sequence arrives within this time
_FAR = 1 << 30

WATCH_STYLE = {
    "watch.title": "reverse",
    "watch.title.adversarial": "reverse ansired",
    "watch.spread": "bold",
    "watch.header": "bold underline",
    "watch.suspect": "ansimagenta",
    "watch.suspect.selected": "reverse",
    "watch.blacklisted": "ansired",
    "watch.blacklisted.selected": "reverse",
    "watch.row.selected": "reverse",
    "watch.position": "bold",
    "watch.filter": "reverse",
    "watch.keys": "reverse",
}


class WatchScreen:
    """The full-screen application. `wanted` is the initial filter."""

    def __init__(self, shell: Shell, input: Input, output: Output, wanted: str = "") -> None:
        self._shell = shell
        self.view = WatchState(filter=wanted[:FILTER_MAX])
        self._overview: NodeOverview | None = None
        self._feed: deque[str] = deque(maxlen=_FEED_MAX)
        self._notice_count = 0
        self._answered_at = time.monotonic()
        self._is_closing = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._greenlets = Group()
        self._encoding = codecs.lookup(output.encoding()).name
        self._app: Application[None] = Application(
            layout=Layout(
                Window(FormattedTextControl(self._render, focusable=True), always_hide_cursor=True)
            ),
            key_bindings=_key_bindings(self),
            style=Style.from_dict(WATCH_STYLE),
            full_screen=True,
            input=input,
            output=output,
        )
        self._app.ttimeoutlen = ESCAPE_TIMEOUT_S

    def run(self) -> Sequence[str]:
        """Show the view until the user leaves or `close` is called; return the latest notices."""
        run_coroutine(self._run())
        latest = list(self._feed)[-_NOTICES_AFTER_EXIT:]
        left_out = self._notice_count - len(latest)
        return [f"({format_count(left_out, 'earlier notice', 'earlier notices')} shown in watch)"] * (
            left_out > 0
        ) + latest

    def notify(self, line: str) -> None:
        """Add a timestamped notice to the feed, to appear at the next redraw. Any greenlet may call this."""
        self._notice_count += 1
        self._feed.append(line)

    def close(self) -> None:
        """Make `run` return soon. Any greenlet may call this."""
        self._is_closing = True
        self._call_soon(self.leave)

    # Actions for the key bindings.

    def leave(self, error: BaseException | None = None) -> None:
        """End the view, making `run` raise `error` if one is given. Call this only in the event loop."""
        if self._app.is_running and not self._app.is_done:
            if error is None:
                self._app.exit()
            else:
                self._app.exit(exception=error)

    def suspend(self) -> None:
        """Handle Ctrl-Z: suspend the process, unless the node runs in it."""
        if not self._shell.is_local:
            run_in_terminal(suspend)

    def move(self, by: int) -> None:
        """Move the selection, or scroll the open page, down by this many rows; up if negative."""
        if self._overview is not None:
            self.view.move(self._overview, by)

    def explain(self) -> None:
        """Run `explain` for the selected row in the background, and open its output as a page."""
        if self.view.selected:
            self._spawn(self._explain, self.view.selected)

    async def _run(self) -> None:
        """Run the application and the polling greenlet until the view ends."""
        self._loop = asyncio.get_running_loop()
        # Let a bug end the view; prompt_toolkit's handler would wait for an Enter again and again.
        self._loop.set_exception_handler(
            lambda _, context: self.leave(context.get("exception") or RuntimeError(context["message"]))
        )
        self._spawn(self._poll_overview)
        try:
            if not self._is_closing:
                await self._app.run_async(set_exception_handler=False, handle_sigint=False)
        except EOFError:
            pass  # the terminal is gone; the prompt will notice, too
        finally:
            self._loop = None
            self._greenlets.kill(block=False)

    def _spawn(self, function: Callable[..., None], *args: object) -> None:
        """Run a function in a greenlet that ends with the view. If it raises, `run` raises the same error."""
        self._greenlets.spawn(function, *args).link_exception(
            lambda died: self._call_soon(self.leave, died.exception)
        )

    def _call_soon(self, function: Callable[..., object], *args: object) -> None:
        """Schedule a call in the event loop, if that is still running. Any greenlet may call this."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(function, *args)

    def _poll_overview(self) -> None:
        """Fetch the overview and redraw, forever: once a second, or less often if fetching is slow."""
        while True:
            began = time.monotonic()
            overview = self._shell.fetch_overview()
            if overview is not None:
                self._overview = overview
                self._answered_at = time.monotonic()
            self.view.stale_s = 0.0 if overview is not None else time.monotonic() - self._answered_at
            self._app.invalidate()  # coalesced, so redraws do not pile up behind a stopped terminal
            gevent.sleep(max(_REFRESH_EVERY_S, (time.monotonic() - began) / _BUSY_FRACTION_MAX))

    def _explain(self, address: str) -> None:
        """Run `explain` for an address and show the output as a page."""
        lines = self._shell.run(f"explain {address}").lines
        self.view.page = TextPage(f"explain {address}", lines)
        self._app.invalidate()

    def _render(self) -> StyleAndTextTuples:
        """Render the screen for the terminal's current size and encoding."""
        size = self._app.output.get_size()
        lines = render_frame(self._overview, self.view, list(self._feed), size.columns, size.rows)
        if self._encoding != "utf-8":
            lines = [
                [(style, make_encodable(text, self._encoding)[: size.columns]) for style, text in line]
                for line in lines
            ]
        parts: StyleAndTextTuples = [part for line in lines for part in (("", "\n"), *line)]
        return parts[1:]


def _key_bindings(watch: WatchScreen) -> KeyBindings:
    """Return the view's key bindings for its three modes: the table, typing a filter, and a text page."""
    bindings = KeyBindings()
    view = watch.view
    is_page = Condition(lambda: view.page is not None)
    is_typing = Condition(lambda: view.is_filtering and view.page is None)
    is_table = ~is_page & ~is_typing
    steps = {"up": -1, "down": 1, "home": -_FAR, "end": _FAR, "k": -1, "j": 1, "g": -_FAR, "G": _FAR}

    def bind(*keys: str, when: Any = is_table) -> Callable[[Callable[[], None]], None]:
        def decorate(act: Callable[[], None]) -> None:
            for key in keys:
                bindings.add(key, filter=when)(lambda event: act())

        return decorate

    for key, by in steps.items():
        bind(key, when=~is_typing)(lambda by=by: watch.move(by))  # type: ignore[misc]
    bind("pageup", when=~is_typing)(lambda: watch.move(-view.height))
    bind("pagedown", when=~is_typing)(lambda: watch.move(view.height))
    bind("s")(view.sort_next)
    bind("enter")(watch.explain)
    bind("q")(watch.leave)
    bind("c-z", when=True)(watch.suspend)
    bind("c-c", "c-d", when=True)(watch.leave)
    bind("r")(lambda: setattr(view, "is_reversed", not view.is_reversed))
    bind("b")(lambda: setattr(view, "only_blacklisted", not view.only_blacklisted))
    bind("/")(lambda: setattr(view, "is_filtering", True))
    bind("?")(lambda: setattr(view, "page", TextPage("keys", HELP)))
    bind("escape", "q", when=is_page)(lambda: setattr(view, "page", None))
    bind("enter", when=is_typing)(lambda: setattr(view, "is_filtering", False))
    bind("backspace", when=is_typing)(lambda: setattr(view, "filter", view.filter[:-1]))

    @bind("escape", when=~is_page)
    def _clear_or_leave() -> None:
        if not (view.filter or view.is_filtering):
            watch.leave()
        view.filter = ""
        view.is_filtering = False

    @bindings.add(Keys.Any, filter=is_typing)
    @bindings.add(Keys.BracketedPaste, filter=is_typing)
    def _type(event: KeyPressEvent) -> None:
        view.append_to_filter(event.data)

    return bindings
