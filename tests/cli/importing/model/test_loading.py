"""`hraft import --model` with a module that reads its settings while it is imported."""

import sys

import pytest

from tests.cli.store.import_doubles import Node

PROGRAM = """
from dataclasses import dataclass
from decimal import Decimal
import hraft

@dataclass
class Settings:
    price: Decimal
"""
READING = "raise hraft.InvalidSettings(('p/price',), 'expected a number')"


@pytest.mark.parametrize(
    ("ending", "price"),
    [(READING, "1"), (f"try: {READING}\nexcept Exception: raise SystemExit(1)", "1"), ("import no_such_module", "wrong")],
)
def test_only_a_wrong_key_does_not_stop_the_import(tmp_path, monkeypatch, request, ending, price):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    request.addfinalizer(lambda: sys.modules.pop("shop", None))
    (tmp_path / "shop.py").write_text(PROGRAM + ending)
    node = Node("writer")
    node.set({"p/price": "wrong"})
    assert "shop.py, line" in node.imports({"price": 1}, "--prefix", "p/", "--model", "shop:Settings")[0].stderr
    assert {"p/price": price} == node.values("p/")
