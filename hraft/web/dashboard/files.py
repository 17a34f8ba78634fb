"""The static files of the dashboard, and their security headers."""

from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import Final

from hraft.http.messages import REVALIDATE, Header, Request, Response, headers_of

_CSP: Final = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_HTML: Final = b"text/html; charset=utf-8"
_SCRIPT: Final = b"text/javascript; charset=utf-8"
_IMAGE: Final = b"image/svg+xml"
#: Maps each URL path to its file name and content type.
FILES: Final = {
    b"/": ("index.html", _HTML),
    b"/dashboard/dashboard.css": ("dashboard.css", b"text/css; charset=utf-8"),
    b"/dashboard/icon.svg": ("icon.svg", _IMAGE),
    b"/dashboard/icon-warning.svg": ("icon-warning.svg", _IMAGE),
    b"/dashboard/icon-bad.svg": ("icon-bad.svg", _IMAGE),
    b"/dashboard/main.js": ("main.js", _SCRIPT),
    b"/dashboard/address.js": ("address.js", _SCRIPT),
    b"/dashboard/connection.js": ("connection.js", _SCRIPT),
    b"/dashboard/overview.js": ("overview.js", _SCRIPT),
    b"/dashboard/state.js": ("state.js", _SCRIPT),
    b"/dashboard/history.js": ("history.js", _SCRIPT),
    b"/dashboard/chart.js": ("chart.js", _SCRIPT),
    b"/dashboard/keys.js": ("keys.js", _SCRIPT),
    b"/dashboard/changes.js": ("changes.js", _SCRIPT),
    b"/dashboard/locks.js": ("locks.js", _SCRIPT),
    b"/dashboard/names.js": ("names.js", _SCRIPT),
    b"/dashboard/rights.js": ("rights.js", _SCRIPT),
    b"/dashboard/values.js": ("values.js", _SCRIPT),
    b"/dashboard/flags.js": ("flags.js", _SCRIPT),
    b"/dashboard/kinds.js": ("kinds.js", _SCRIPT),
    b"/dashboard/question.js": ("question.js", _SCRIPT),
    b"/dashboard/requests.js": ("requests.js", _SCRIPT),
    b"/dashboard/stream.js": ("stream.js", _SCRIPT),
    b"/dashboard/editor.js": ("editor.js", _SCRIPT),
    b"/dashboard/json.js": ("json.js", _SCRIPT),
    b"/dashboard/jobs.js": ("jobs.js", _SCRIPT),
    b"/dashboard/notices.js": ("notices.js", _SCRIPT),
    b"/dashboard/writes.js": ("writes.js", _SCRIPT),
    b"/dashboard/elements.js": ("elements.js", _SCRIPT),
}


def dashboard_file(request: Request) -> Response:
    """Return the static file for a request whose path is in `FILES`, or 304 if the browser's cached copy is current."""
    headers, body = _file(request.path)
    known = (request.header(b"if-none-match") or b"").split(b",")
    if dict(headers)[b"ETag"] in [each.strip().removeprefix(b"W/") for each in known]:
        return Response(304, headers)
    return Response(200, headers, body)


@cache
def _file(path: bytes) -> tuple[tuple[Header, ...], bytes]:
    """Return the headers and the content of a file."""
    name, content_type = FILES[path]
    body = files("hraft.web.dashboard").joinpath(name).read_bytes()
    headers = headers_of(
        content_type,
        (b"ETag", f'"{sha256(body).hexdigest()[:16]}"'.encode()),
        (b"Content-Security-Policy", _CSP),
        (b"X-Frame-Options", b"DENY"),
        (b"Referrer-Policy", b"no-referrer"),
        (b"Cross-Origin-Opener-Policy", b"same-origin"),
        (b"Cross-Origin-Resource-Policy", b"same-origin"),
        # Browsers must revalidate, because their next request may reach a node that runs another hraft version.
        caching=REVALIDATE,
    )
    return headers, body
