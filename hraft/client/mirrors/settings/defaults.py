"""Finds the arguments of a default instance, so that a key can override one of its fields and leave the others alone."""

from typing import Any

from hraft.client.mirrors.settings.libraries import Arguments, convert, is_same, put
from hraft.client.mirrors.settings.models import MISSING, Field, fields_of, is_pydantic


def arguments_of(instance: Any, model: Any) -> dict[str, object]:
    """Return the fewest arguments that create a default instance again: `{"port": 6432}` for `Db(port=6432)`.

    The other fields may be computed from fields that keys override, so they are left out. A value is MISSING if a validator has
    changed it, so that it cannot be passed again.
    """
    fields = {field.attribute: field for field in fields_of(model) if field.names and field.attribute}
    if type(instance) is model and hasattr(instance, "model_fields_set"):
        passed = instance.model_fields_set
        fields = {name: field for name, field in fields.items() if name in passed}

    # Add arguments one by one, until the new instance equals the default.
    given = {name for name, field in fields.items() if field.is_required}
    wrong = _differing(instance, model, fields, given)
    while wrong - given:
        given.add(next(name for name in fields if name in wrong and name not in given))
        wrong = _differing(instance, model, fields, given)

    # A later argument can make an earlier one unnecessary, because the model computes one from the other.
    for name, field in fields.items():
        if name in given and not field.is_required:
            remaining = _differing(instance, model, fields, given - {name})
            if name not in remaining and remaining <= wrong:
                given.remove(name)
                wrong = remaining

    arguments = {}
    for name, field in fields.items():
        if name in given:
            arguments[field.names[0]] = MISSING if name in wrong else getattr(instance, name)
    return arguments


def _differing(instance: Any, model: Any, fields: dict[str, Field], given: set[str]) -> set[str]:
    """Create the model from the `given` attributes of `instance`, and return the attributes in which the two differ."""
    document = {} if is_pydantic(model) else Arguments(model)
    for name, field in fields.items():
        if name in given:
            put(document, field.names[0], getattr(instance, name), model)
    try:
        made = convert(model, document)
        return {name for name in fields if not is_same(getattr(made, name), getattr(instance, name))}
    except Exception:  # The model may reject these arguments with any exception.
        return set(fields)
