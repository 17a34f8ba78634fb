"""The HTML page that a browser shows if its request for the dashboard is refused, for example after a wrong password."""

from html import escape
from typing import Final

from hraft.http.messages import REASONS, Request, Response, header, headers_of
from hraft.http.problems import Problem

#: The page uses inline styles, because the dashboard's style sheet cannot be loaded without a login.
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{title} · hraft</title>
<main style="font: 1rem/1.45 system-ui, sans-serif; max-width: 36rem; margin: 4rem auto; padding: 0 1rem">
<h1>{title}</h1>
<p>{detail}.</p>
<p><a href="">{action}</a></p>
</main>
</html>
"""
_CSP: Final = b"default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"


def is_opening_dashboard(request: Request) -> bool:
    """Return whether a browser is requesting the dashboard. Only such requests get errors as HTML instead of JSON."""
    return request.path == b"/" and request.method == b"GET" and b"text/html" in (request.header(b"accept") or b"")


def error_page(problem: Problem) -> Response:
    """Return an HTML page that describes `problem`, with the problem's status and headers."""
    title, detail, action = REASONS.get(problem.status, "Error"), problem.detail[:1].upper() + problem.detail[1:], "Try again"
    if problem.status == 401:
        title, detail, action = "Not logged in", "The dashboard needs the name and password of a user of this cluster", "Log in"
    named = (header(name, value) for name, value in problem.headers.items())
    headers = headers_of(b"text/html; charset=utf-8", (b"Content-Security-Policy", _CSP), *named)
    return Response(problem.status, headers, _PAGE.format(title=title, detail=escape(detail), action=action).encode())
