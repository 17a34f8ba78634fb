"""A recorded play as one HTML page, which needs no network.

The play is JSON inside the page. page.js draws it, and only ever inserts its words as text.
"""

from __future__ import annotations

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
    # Without a "<", no word of a student can end the element or begin a comment.
    play = msgspec.json.encode(recording).decode().replace("<", "\\u003c")
    script_hash = b64encode(sha256(script.encode()).digest()).decode()
    anchors = "".join(f'<a href="{escape(url)}">{escape(label)}</a>' for label, url in links)
    return Template(template).substitute(style=style, script=script, script_hash=script_hash, play=play, links=anchors)
