"""`Conversion`: gives a document to the model, and leaves out a key only after the library has refused it."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any

from hraft.client.mirrors.settings.documents import AS_TEXT, Document, Knowledge, Values
from hraft.client.mirrors.settings.offers import Offer, by_name
from hraft.client.mirrors.settings.paths import Path, differing_paths, folder_of, folders_of
from hraft.client.mirrors.settings.reasons import IS_MISSING, Mismatch, attempt, mismatches

_IS_NEEDED = "it is missing, and a validator has changed the value that the default of its model was given; set this key, too"
_MAKES_IT_FAIL = "ignores {}, because the model has no field for it, and fails with any such key"
#: The most conversions that may find out which offers the model reads, and the most names that are tried alone after an error.
_TRIALS_COUNT, _SUSPECTS_COUNT = 64, 32
#: Makes a name one that no model knows.
_UNKNOWN = "zqxj"


class Conversion:
    """The result of reading keys: `instance` is valid if `wrong` is empty. The last arguments are those of a `Document`."""

    def __init__(
        self,
        model: Any,
        knowledge: Knowledge,
        values: Values,
        second_tries: Collection[str] = (),
        verdicts: Mapping[str, str] = {},
    ) -> None:
        self._model = model
        self.instance: Any = None
        self.wrong: list[Mismatch] = []
        #: For errors that an offer causes, its keys.
        self.blamed: dict[Mismatch, list[str]] = {}
        second_tries = set(second_tries)
        while True:
            self.document = Document(knowledge, second_tries, verdicts)
            try:
                self.document.read(model, values)
            except Exception as error:  # From a factory of the program, or JSON that is nested too deeply.
                self.document = Document(knowledge, (), {})
                self.document.used.update(values)
                self.wrong = mismatches(model, None, error)
                return
            of_members = self._convert()
            if self.wrong and self.document.offers:
                self._convert_with_text()
            if not (again := self._next_tries(of_members) - second_tries):
                break
            second_tries |= again
        if verdicts and not self.wrong:
            self._restore_types(offer for key, offer in self.document.offers.items() if key in verdicts)
        self.wrong = [*(Mismatch((key,), _IS_NEEDED) for key in self.document.needed), *self.wrong]
        if self.document.extras:
            self._take_if_better(Conversion(model, knowledge, values, self.document.extras, verdicts))
        if self.wrong and (more := self._try_offers_alone(verdicts)):
            self._take(Conversion(model, knowledge, values, (), {**verdicts, **more}))

    def _convert(self) -> list[Mismatch]:
        """Convert the document, without the offers that the library reports as extra. Return the errors of its members."""
        # In a union, an extra name would make the library choose another model. So the model that the keys fit is asked first.
        judged: set[str] = set()
        of_members: list[Mismatch] = []
        for member in self.document.members:
            _, wrong = attempt(member.model, member.table, (member.key,))
            self._withdraw_extra(wrong, judged)
            judged.update(member.offers)
            of_members += wrong
        while True:
            self.instance, self.wrong = attempt(self._model, self.document.content)
            if not self._withdraw_extra(self.wrong, judged):
                return of_members

    def _withdraw_extra(self, wrong: Iterable[Mismatch], spared: Collection[str]) -> bool:
        """Remove the offers that are extra, and return whether there was one."""
        offers, has_changed = self.document.offers, False
        within: dict[str, set[str]] = {}
        for key in ["/".join(each.path) for each in wrong if each.is_extra]:
            if key in offers and key not in spared:
                offers.pop(key).withdraw()
                has_changed = True
            elif outer := next((folder[:-1] for folder in folders_of(key) if folder and folder[:-1] in offers), None):
                within.setdefault(outer, set()).add(f"{key[len(outer) :]}/")
        for key, parts in within.items():
            if (offer := offers.get(key)) is None:
                continue
            values = {rest: value for rest, value in offer.values.items() if parts.isdisjoint(folders_of(f"{rest}/"))}
            if len(values) < len(offer.values):
                offers[key], has_changed = offer._replace(values=values), True
                offer.withdraw()
                offers[key].put()
        return has_changed

    def _next_tries(self, of_members: Iterable[Mismatch]) -> set[str]:
        """Return the keys whose second try may mend what is wrong."""
        missing = (each for each in (*self.wrong, *of_members) if each.reason == IS_MISSING)
        incomplete = {folder for each in missing for folder in folders_of(folder_of(each.path))}
        keys = {key for key, folder in self.document.left_missing.items() if folder in incomplete}
        if not self.wrong or not self.document.respellable:
            return keys
        # A `BaseSettings` reports the name of the field, in whichever case the key has it.
        places = {folder_of(each.path).lower() for each in self.wrong}
        above = {folder for place in places for folder in folders_of(place)}
        texts = ((key, key.lower()) for key in self.document.respellable)
        return keys | {key for key, lower in texts if f"{lower}/" in above or not places.isdisjoint(folders_of(lower))}

    def _take_if_better(self, other: Conversion) -> None:
        """Extra values are text. Take the result with their types and tables only if the fields of the model depend on that."""
        if other.wrong:
            # An error within an extra value is about its type, and not about a field that a validator has filled.
            of_extras = {f"{key}/" for key in self.document.extras}
            is_of_field = all(of_extras.isdisjoint(folders_of(folder_of(each.path))) for each in other.wrong)
            is_better = is_of_field and (not self.wrong or bool(other.blamed))
        else:
            differences = differing_paths(self.instance, other.instance)
            is_better = bool(self.wrong or (differences and differences - self._noise()))
        if is_better:
            self._take(other)

    def _take(self, other: Conversion) -> None:
        self.document, self.instance, self.wrong = other.document, other.instance, other.wrong
        self.blamed = other.blamed

    def _noise(self) -> set[Path]:
        """Return the places that differ in each instance, because a default is random, or the time."""
        return differing_paths(self.instance, self._without([])[0])

    def _convert_with_text(self) -> None:
        """Take the result with text in the offers, if that is valid. The field that gets the value 5 may be a string."""
        offers = [offer for offer in self.document.offers.values() if offer.typed_keys()]
        for is_typed in (False, True) if offers else ():
            for offer in offers:
                offer.withdraw()
                offer.put(is_typed)
            if not is_typed and not (result := attempt(self._model, self.document.content))[1]:
                self.instance, self.wrong = result
                self._restore_types(offers)
                return

    def _restore_types(self, offers: Iterable[Offer]) -> None:
        """Leave only those values as text that the model refuses otherwise. One string must not turn each None into "null"."""
        leaves = [leaf for offer in offers for leaf in offer.leaves() or [offer] if isinstance(leaf.table.get(leaf.name), str)]
        nulls, others = [leaf for leaf in leaves if leaf.is_null], [leaf for leaf in leaves if not leaf.is_null]
        pending = deque(part for part in (nulls, others) if part)
        for _ in range(_TRIALS_COUNT):
            if not pending:
                break
            tried = pending.popleft()
            for leaf in tried:
                leaf.put()
            instance, wrong = attempt(self._model, self.document.content)
            if not wrong:
                self.instance = instance
                continue
            for leaf in tried:
                leaf.put(is_typed=False)
            pending += _halves(tried)

    def _try_offers_alone(self, earlier: Collection[str]) -> dict[str, str]:
        """Return the verdicts on offers that must be text or be left out, and blame those that have a wrong value.

        A constructor or a validator may fail at any name that it does not know, and unknown keys must not stop a program.
        But an offer that fails differently under an unknown name is read, and without it a setting would lose its value.
        """
        offers = list(self.document.offers.values())
        if not offers or (usual := set(self._without(offers)[1])) == set(self.wrong):
            return {}

        def errors(group: list[Offer], is_typed: bool = True) -> list[Mismatch]:
            for offer in group:
                offer.put(is_typed)
            wrong = attempt(self._model, self.document.content)[1]
            for offer in group:
                offer.withdraw()
            return [each for each in wrong if each not in usual and each.reason != IS_MISSING]

        groups, verdicts = by_name(offers), {}
        with _withdrawn(offers):
            for group in (*groups[:_SUSPECTS_COUNT], [offer for rest in groups[_SUSPECTS_COUNT:] for offer in rest]):
                if not group or not (wrong := errors(group)):
                    continue
                if not errors(group, is_typed=False):
                    verdicts.update({offer.key: AS_TEXT for offer in group if offer.key not in earlier})
                elif _is_same_refusal(wrong, errors([offer.renamed(_UNKNOWN) for offer in group])):
                    verdicts.update({offer.key: _MAKES_IT_FAIL for offer in group})
                else:
                    self._blame(wrong, group)
        return verdicts

    def _blame(self, wrong: Iterable[Mismatch], offers: Iterable[Offer]) -> None:
        """Note for each error the offers of the nearest model at or above its place, or else all of them."""
        keys: dict[str, list[str]] = {}
        for offer in offers:
            keys.setdefault(offer.key.removesuffix(offer.name), []).extend(offer.keys)
        every = [key for some in keys.values() for key in some]
        for mismatch in wrong:
            nearest = next((keys[folder] for folder in folders_of(folder_of(mismatch.path)) if folder in keys), every)
            self.blamed.setdefault(mismatch, nearest)

    def _without(self, offers: Sequence[Offer]) -> tuple[Any, list[Mismatch]]:
        with _withdrawn(offers):
            return attempt(self._model, self.document.content)

    def read_among(self, offers: Iterable[Offer], is_thorough: bool = False) -> list[Offer]:
        """Return the offers that make a difference to the result. `is_thorough` is as for `differing_paths`."""
        groups = by_name(offers)
        pending, read, noise = [groups] if groups else [], list[Offer](), None
        usual = {each for each in self.wrong if each.reason != _IS_NEEDED}
        for _ in range(_TRIALS_COUNT):
            if not pending:
                break
            tried = pending.pop()
            instance, wrong = self._without([offer for group in tried for offer in group])
            differences = differing_paths(self.instance, instance, is_thorough)
            if differences and noise is None:
                noise = self._noise()
            if set(wrong) == usual and differences <= (noise or set()):
                continue
            if len(tried) == 1:
                read += tried[0]
            else:
                pending += tried[: len(tried) // 2], tried[len(tried) // 2 :]
        return [*read, *(offer for tried in pending for group in tried for offer in group)]


def _halves(leaves: list[Offer]) -> list[list[Offer]]:
    """Split by the last name first, because the entries of a table mostly have the same fields. One group has no halves."""
    named: dict[str, list[Offer]] = {}
    for leaf in leaves:
        named.setdefault(leaf.name, []).append(leaf)
    groups = list(named.values()) if len(named) > 1 else by_name(leaves)
    middle = len(groups) // 2
    return [list(chain(*half)) for half in (groups[:middle], groups[middle:])] if middle else []


@contextmanager
def _withdrawn(offers: Sequence[Offer]) -> Iterator[None]:
    """Remove offers from their document for the duration of the block. Afterwards, each table has its original order again."""
    tables = {id(offer.table): offer.table for offer in offers}
    originals = [(table, table.copy()) for table in tables.values()]
    for offer in offers:
        offer.withdraw()
    try:
        yield
    finally:
        for table, original in originals:
            table.clear()
            table.update(original)


def _is_same_refusal(wrong: Iterable[Mismatch], of_unknown_name: Iterable[Mismatch]) -> bool:
    """Return whether the errors for an offer are those for an unknown name. They may have more words, such as a suggestion."""

    def words(mismatches: Iterable[Mismatch]) -> dict[str, set[str]]:
        by_place: dict[str, set[str]] = {}
        for each in mismatches:
            place, reason = (re.sub(_UNKNOWN, "", text, flags=re.IGNORECASE) for text in (folder_of(each.path), each.reason))
            by_place.setdefault(place, set()).update(re.findall(r"\w+", reason))
        return by_place

    own, unknown = words(wrong), words(of_unknown_name)
    return own.keys() == unknown.keys() and all(unknown[place] <= own[place] for place in own)
