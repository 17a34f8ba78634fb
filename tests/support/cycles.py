"""Find objects that only a garbage collection releases. Nodes create few of them by design (`hraft.server.process.garbage`)."""

import gc
from collections.abc import Callable

_LARGE_BYTES = 10_000


def cyclic_garbage(scenario: Callable[[], object]) -> set[str]:
    """Run the scenario without garbage collections. Return the types of all objects that it left behind, and "large data"."""
    gc.freeze()  # Earlier garbage, too.
    gc.disable()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        scenario()
        gc.collect()
        names = {f"{type(each).__module__}.{type(each).__qualname__}" for each in gc.garbage}
        has_data = any(
            isinstance(part, (bytes, bytearray)) and len(part) > _LARGE_BYTES
            for each in gc.garbage
            for part in gc.get_referents(each)
        )
        return names | ({"large data"} if has_data else set())
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.unfreeze()
        gc.enable()
