"""Finds the manual of this installation, whose pages the messages of hraft name."""

import os


def manual_location() -> str:
    """Return a line that says where the manual is: in the clone, or below the prefix into which pip has installed hraft."""
    folder = os.path.abspath(os.path.join(__file__, "..", "..", ".."))
    candidates = [os.path.join(folder, "docs")]
    while folder != os.path.dirname(folder):
        candidates.append(os.path.join(folder, "share", "doc", "hraft"))
        folder = os.path.dirname(folder)
    found = (each for each in candidates if os.path.isfile(os.path.join(each, "operate", "split-brain.md")))
    return f"The manual, which messages call docs/, is in {next(found, 'the repository of hraft')}"
