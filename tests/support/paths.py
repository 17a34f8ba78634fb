"""Where the checkout is, for tests that read its pages and programs."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
