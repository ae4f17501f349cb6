"""Bundle a page into one self-contained HTML file, and write it to disk or serve it on loopback.

Scripts, styles, icons and data are inlined, so the file needs no server and no network. The bundler uses
regular expressions, and supports only one-line `import {...} from "./name.js";` and exported declarations.
"""

import argparse
import gzip
import os
import re
import signal
import sys
from base64 import b64encode
from collections.abc import Callable, Mapping
from hashlib import sha256
from hmac import compare_digest
from pathlib import Path
from secrets import token_urlsafe

import gevent
from gevent import subprocess
from gevent.event import Event as Flag

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import bounded_int
from gossip.common.util.paths import expand_path, open_private
from gossip.common.util.terminal import print_lines, redirect_to_null
from gossip.core.settings import HttpSettings
from gossip.features.http.cross_site import reject_cross_site
from gossip.features.http.pages import HttpResponse
from gossip.features.http.server import HttpServer
from gossip.features.web.site import Environ

STATIC = Path(__file__).parents[2] / "features/web/static"
_SCRIPT = re.compile(r'<script type="module" src="page/(\w+)\.js"></script>\n')
_STYLE = re.compile(r'<link rel="stylesheet" href="page/(\w+)\.css">\n')
_ICON = re.compile(r'href="page/(\w+)\.svg"')
_NO_NAVIGATION = "base-uri 'none'; form-action 'none'"
_IMPORT = re.compile(r'^import \{([^}]*)\} from "\./(\w+)\.js";$', re.MULTILINE)
_EXPORT = re.compile(r"^export ((?:async )?(?:function|class|const|let) (\w+))", re.MULTILINE)


def bundle_page(name: str, data: Mapping[str, bytes]) -> bytes:
    """Return `static/NAME.html` as one file, with a Content-Security-Policy that allows only its own code.

    Each value of `data` is embedded as gzip in base64, in an element whose id is the key.
    """
    page = (STATIC / f"{name}.html").read_text("utf-8")
    styles = "".join((STATIC / f"{style}.css").read_text("utf-8") for style in _STYLE.findall(page))
    modules: dict[str, str] = {}
    for script in _SCRIPT.findall(page):
        _add_module(script, modules)
    code = "\n".join(modules.values())
    assert "</script" not in code and "</style" not in styles, "that would end the element"
    script, style = (f"'sha256-{_base64(sha256(text.encode()).digest())}'" for text in (code, styles))
    policy = f"default-src 'none'; script-src {script}; style-src {style}; img-src data:; {_NO_NAVIGATION}"
    head = (
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        f'<style>{styles}</style>\n<script type="module">{code}</script>\n'
    )
    page = _SCRIPT.sub("", _STYLE.sub("", page)).replace("</title>\n", f"</title>\n{head}", 1)
    icons = {icon: _base64((STATIC / f"{icon}.svg").read_bytes()) for icon in _ICON.findall(page)}
    page = _ICON.sub(lambda icon: f'href="data:image/svg+xml;base64,{icons[icon[1]]}"', page)
    embedded = (
        f'<script type="application/gzip" id="{key}">{_base64(gzip.compress(value, mtime=0))}</script>\n'
        for key, value in data.items()
    )
    return (page + "".join(embedded)).encode()


def _add_module(name: str, modules: dict[str, str]) -> None:
    """Add the script `name` to `modules`, after its imports, rewritten so that all can be concatenated."""
    source = (STATIC / f"{name}.js").read_text("utf-8")
    for _, other in _IMPORT.findall(source):
        if other not in modules:
            _add_module(other, modules)
    exports = ", ".join(exported for _, exported in _EXPORT.findall(source))
    source = _IMPORT.sub(lambda found: f"const {{{found[1].replace(' as ', ': ')}}} = {found[2]}_js;", source)
    source = _EXPORT.sub(r"\1", source)
    if not exports:  # the entry script, which may use top-level await
        modules[name] = source
        return
    modules[name] = f"const {name}_js = (() => {{\n{source}\nreturn {{ {exports} }};\n}})();"


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


_HOST = "127.0.0.1"
_NOT_FOUND = HttpResponse("404 Not Found", b"not found: open the full URL that gossipd printed\n")
_HEADERS = (("Content-Security-Policy", "frame-ancestors 'none'"), ("X-Content-Type-Options", "nosniff"))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options `--html` and `--port`, which `write_or_serve` reads."""
    parser.add_argument(
        "--html",
        metavar="FILE",
        type=lambda text: Path(expand_path(text)),
        help="write the page to a self-contained HTML file; - is standard output",
    )
    parser.add_argument(
        "--port",
        metavar="N",
        type=bounded_int(0, 65_535),
        default=0,
        help="serve the page on this port (default: any free port)",
    )


def write_or_serve(
    page: bytes,
    args: argparse.Namespace,
    others: Mapping[str, Callable[[], bytes]] | None = None,
    *,
    is_private: bool = False,
) -> int:
    """Write `page` to `--html`, or else serve it until SIGINT or SIGTERM. Return the exit status.

    When serving, a browser is opened if there is a display. `others` are further pages, reachable as `?NAME`
    and built on each request. Raises ConfigError if the file cannot be written or the port cannot be bound.
    `is_private` gives a new file the mode 0600, for a page that is made from a cluster's logs.
    """
    if args.html == Path("-"):
        try:
            sys.stdout.buffer.write(page)
            sys.stdout.buffer.flush()
        except BrokenPipeError:  # the reader, such as `head`, has exited
            redirect_to_null(sys.stdout)
        return 0
    if args.html is not None:
        try:
            with open(args.html, "wb", opener=open_private if is_private else None) as file:
                file.write(page)
        except OSError as error:
            raise ConfigError(f"--html {args.html}: can't be written ({error.strerror})") from None
        size = f"{len(page) / 1e6:.1f} MB" if len(page) > 1e5 else f"{len(page) / 1e3:.0f} kB"
        print_lines([f"{args.html}: {size}; open it in any browser"])
        return 0

    private = PrivatePage(page, others or {})
    ended = Flag()
    try:
        listen = HttpSettings(listen=f"{_HOST}:{args.port}")
        server = HttpServer(private.answer, listen)
    except OSError as error:
        raise ConfigError(f"--port {args.port}: {error.strerror}") from None
    server.start(lambda _: None)
    url = f"http://{server.address}/"
    print_lines([f"web UI:  {url}{private.token}", "press Ctrl-C to stop"])
    if sys.platform == "darwin" or os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"):
        # Use a subprocess, because the webbrowser module would block the server.
        none = subprocess.DEVNULL
        browser = [sys.executable, "-m", "webbrowser", url + private.one_time_token]
        subprocess.Popen(browser, stdin=none, stdout=none, stderr=none)
    for number in (signal.SIGINT, signal.SIGTERM):
        gevent.signal_handler(number, ended.set)
    ended.wait()
    server.close()
    return 0


class PrivatePage:
    """Serve a page under a secret URL, because other users of this host can connect to the port too.

    Those users can also read a browser's command line. The browser is therefore started with
    `one_time_token`, which works once and redirects to the reusable `token`.
    """

    def __init__(self, page: bytes, others: Mapping[str, Callable[[], bytes]]) -> None:
        self.token = token_urlsafe(9)
        self.one_time_token = token_urlsafe(9)
        self._page = page
        self._others = others
        self._is_opened = False

    def answer(self, environ: Environ) -> HttpResponse:
        """Return the page for a WSGI request that has the token, a redirect for the one-time token, or an
        error.
        """
        if refused := reject_cross_site(environ, ()):
            return refused
        presented = environ["PATH_INFO"].removeprefix("/").encode()
        if not self._is_opened and compare_digest(presented, self.one_time_token.encode()):
            self._is_opened = True
            return HttpResponse("303 See Other", b"", headers=(("Location", f"/{self.token}"), *_HEADERS))
        if not compare_digest(presented, self.token.encode()):
            return _NOT_FOUND
        other = self._others.get(environ.get("QUERY_STRING", ""))
        page = self._page if other is None else other()
        return HttpResponse("200 OK", page, "text/html; charset=utf-8", _HEADERS)
