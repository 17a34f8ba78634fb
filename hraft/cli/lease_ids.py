"""The type of a lease id on the command line."""

import re
from typing import Any

import click

from hraft.cli.session import Session


class LeaseId(click.IntRange):
    """A decimal lease id. An id with leading zeros gets a warning, because etcdctl prints hexadecimal ids in that form."""

    def __init__(self) -> None:
        super().__init__(min=1)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the id as an integer. The error for an invalid id explains that ids are decimal."""
        if re.fullmatch("[0-9a-f]{16}", str(value)) and not str(value).isdigit():
            advice = f"if it is a hexadecimal id from etcdctl, pass {int(value, 16)}"
            self.fail(f"lease ids are decimal, but {value!r} is not; {advice}", param, ctx)
        try:
            lease = super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r} is not a lease id; lease ids are positive decimal numbers, as in `hraft lease ls`", param, ctx)
        session = None if ctx is None or ctx.resilient_parsing else ctx.find_object(Session)
        if session is not None and re.fullmatch("0[0-9]+", str(value)) and int(value, 16) != lease:
            session.warn(
                f"{value} is read as the decimal id {lease}; if it is a hexadecimal id from etcdctl, pass {int(value, 16)}"
            )
        return lease
