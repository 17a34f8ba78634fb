"""Renders a recorded run of a cluster as one self-contained HTML page, which works offline.

The recording is embedded in the page as JSON, and page.js draws it. page.js inserts the recording's strings only as plain text,
never as HTML.
"""

from base64 import b64encode
from collections.abc import Sequence
from hashlib import sha256
from html import escape
from importlib.resources import files
from string import Template

import msgspec

from hraft.study.recording import Recording


def page_of(recording: Recording, links: Sequence[tuple[str, str]] = ()) -> str:
    """Return the page that shows a recording. Each link is a pair of a label and a URL, and appears at the top of the page."""
    template, style, script = ((files(__name__) / f"page.{kind}").read_text("utf-8") for kind in ("html", "css", "js"))
    # Escape every "<", so that text written by a student cannot close the surrounding <script> element or start an HTML comment.
    play = msgspec.json.encode(recording).decode().replace("<", "\\u003c")
    script_hash = b64encode(sha256(script.encode()).digest()).decode()
    anchors = "".join(f'<a href="{escape(url)}">{escape(label)}</a>' for label, url in links)
    return Template(template).substitute(style=style, script=script, script_hash=script_hash, play=play, links=anchors)
