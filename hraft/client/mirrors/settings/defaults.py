"""Finds the arguments of a default instance, so that a key can override one of its fields and leave the others alone."""

from typing import Any, Literal, get_origin

from hraft.client.mirrors.settings.libraries import Arguments, convert, is_same, put
from hraft.client.mirrors.settings.models import MISSING, Field, fields_of, is_pydantic, without_root_models


def arguments_of(default: Any, model: Any) -> dict[str, object]:
    """Return the fewest arguments that create a default instance again: `{"port": 6432}` for `Db(port=6432)`.

    The other fields may be computed from fields that keys override, so they are left out. A value is MISSING if a validator has
    changed it, so that it cannot be passed again.
    """
    instance = without_root_models(default)
    fields = {field.attribute: field for field in fields_of(model) if field.names and field.attribute}
    if type(instance) is model and hasattr(instance, "model_fields_set"):
        passed = instance.model_fields_set
        fields = {name: field for name, field in fields.items() if name in passed}

    # Add arguments one by one, until the new instance equals the default.
    given = {name for name, field in fields.items() if field.is_required}
    wrong = _differing(default, model, fields, given)
    while wrong - given:
        given.add(next(name for name in fields if name in wrong and name not in given))
        wrong = _differing(default, model, fields, given)

    # A later argument can make an earlier one unnecessary, because the model computes one from the other.
    for name, field in fields.items():
        if name in given and not field.is_required:
            remaining = _differing(default, model, fields, given - {name})
            if name not in remaining and remaining <= wrong:
                given.remove(name)
                wrong = remaining

    arguments = {}
    for name, field in fields.items():
        if name in given:
            arguments[field.names[0]] = MISSING if name in wrong else getattr(instance, name)
    return arguments


def _differing(default: Any, model: Any, fields: dict[str, Field], given: set[str]) -> set[str]:
    """Create the model from the `given` attributes of `default`, and return the attributes in which the two differ."""
    instance = without_root_models(default)
    document = {} if is_pydantic(model) else Arguments(model)
    for field in fields_of(model):
        # A `RootModel` may wrap a union, which needs its tag.
        is_tag = instance is not default and get_origin(field.annotation) is Literal
        if field.names and (field.attribute in given or is_tag):
            put(document, field.names[0], getattr(instance, field.attribute), model)
    try:
        # The validators of a `RootModel` around the model may compute fields, too.
        made = without_root_models(convert(model if instance is default else type(default), document))
        return {name for name in fields if not is_same(getattr(made, name), getattr(instance, name))}
    except Exception:  # The model may reject these arguments with any exception.
        return set(fields)
