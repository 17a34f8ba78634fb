"""Typed settings: the keys of a mirror become an instance of a model.

**The keys give the same instance as their file would through the model's own library.** So this package only builds a document
from what the keys say. Defaults, validators and the environment belong to msgspec or pydantic.

**The model gets every key**, except for the keys of locks, elections and jobs. What hraft knows about fields converts text and
words warnings, and never drops a value.

`models` reads annotations and calls the libraries, `spellings` reads one value, `documents` puts the values together, `offers`
adds the keys without a known field, `conversion` gives all to the model, `reasons` explains errors, `sources` asks a
`BaseSettings`, and `paths` finds values. `coordination_keys` finds the keys that are not settings, and `ignored_keys` reports the
keys that have no effect. `reader` is what the rest of hraft uses.
"""

from hraft.client.mirrors.settings.reader import SettingsReader

__all__ = ["SettingsReader"]
