"""Compares settings as a program sees them. `==` is weaker: it ignores the order of a dict, and `1 == 1.0 == True`."""

import dataclasses
from collections import OrderedDict
from decimal import Decimal

import msgspec
import pydantic


def parts(value):
    """Return the fields and extra values of a model instance, or None for any other value."""
    if isinstance(value, pydantic.BaseModel):
        return {**vars(value), **(value.model_extra or {})}
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    return None


def shown(value, is_ordered=True):
    """Return a string that is equal for two values if they have the same types, contents and order.

    Without `is_ordered`, only the order of an `OrderedDict` counts.
    """
    kind = type(value).__name__
    if isinstance(value, dict):
        entries = [f"{name!r}: {shown(item, is_ordered)}" for name, item in value.items()]
        if not is_ordered and not isinstance(value, OrderedDict):
            entries.sort()
        return f"{kind}({', '.join(entries)})"
    if isinstance(value, list | tuple):
        return f"{kind}({', '.join(shown(item, is_ordered) for item in value)})"
    if (fields := parts(value)) is not None:
        return f"{kind}({', '.join(f'{name}={shown(fields[name], is_ordered)}' for name in sorted(fields))})"
    if isinstance(value, pydantic.SecretStr):
        return f"{kind}({value.get_secret_value()!r})"
    return repr(value.normalize() if isinstance(value, Decimal) else value)
