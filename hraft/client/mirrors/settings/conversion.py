"""`Conversion`: gives a document to the model, and leaves out a key only after the library has refused it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from hraft.client.mirrors.settings.documents import Document, Knowledge, Values
from hraft.client.mirrors.settings.models import MISSING
from hraft.client.mirrors.settings.offers import Offer
from hraft.client.mirrors.settings.paths import Path, differing_paths, folders_of
from hraft.client.mirrors.settings.reasons import IS_MISSING, Mismatch, attempt, mismatches

_IS_NEEDED = "it is missing, and a validator has changed the value that the default of its model was given; set this key, too"
_IS_NO_TABLE = "ignores {}, because its field refuses this table"
_MAKES_IT_FAIL = "ignores {}, because the model fails with its unknown keys"
#: The most conversions that may find out which offers the model reads.
_TRIALS_COUNT = 64


class Conversion:
    """The result of reading keys: `instance` is valid if `wrong` is empty. The last arguments are those of a `Document`."""

    def __init__(
        self,
        model: Any,
        knowledge: Knowledge,
        values: Values,
        second_tries: Collection[str] = (),
        refused: Mapping[str, str] = {},
    ) -> None:
        self._model = model
        self._refused = dict(refused)
        self.instance: Any = None
        self.wrong: list[Mismatch] = []
        second_tries = set(second_tries)
        while True:
            self.document = Document(knowledge, second_tries, self._refused)
            try:
                self.document.read(model, values)
            except Exception as error:  # From a factory of the program, or JSON that is nested too deeply.
                self.document = Document(knowledge, (), {})
                self.document.used.update(values)
                self.wrong = mismatches(model, None, error)
                return
            refused_count = len(self._refused)
            of_members = self._convert()
            if len(self._refused) > refused_count:
                continue  # A default may have to take the place of a table.
            if self.wrong and self.document.offers:
                self._convert_with_text()
            if not (again := self._next_tries(of_members) - second_tries):
                break
            second_tries |= again
        self.wrong = [*(Mismatch((key,), _IS_NEEDED) for key in self.document.needed), *self.wrong]
        if self.document.extras:
            self._take_if_better(Conversion(model, knowledge, values, self.document.extras, self._refused))
        if self.wrong and self.document.offers:
            self._convert_without_offers(knowledge, values)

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
        """Remove the offers that are extra, and return whether there was one. Note the tables that their fields refuse."""
        offers = self.document.offers
        offers_count = len(offers)
        for mismatch in wrong:
            key = "/".join(mismatch.path)
            if key not in offers or key in spared:
                continue
            if offers[key].is_field:
                self._refused[key] = _IS_NO_TABLE
            elif mismatch.is_extra:
                offers.pop(key).withdraw()
        return len(offers) < offers_count

    def _next_tries(self, of_members: Iterable[Mismatch]) -> set[str]:
        """Return the keys whose second try may mend what is wrong."""
        missing = (each for each in (*self.wrong, *of_members) if each.reason == IS_MISSING)
        incomplete = {folder for each in missing for folder in folders_of(_folder(each.path))}
        keys = {key for key, folder in self.document.left_missing.items() if folder in incomplete}
        if not self.wrong or not self.document.respellable:
            return keys
        places = {_folder(each.path) for each in self.wrong}
        above = {folder for place in places for folder in folders_of(place)}
        return keys | {key for key in self.document.respellable if f"{key}/" in above or not places.isdisjoint(folders_of(key))}

    def _take_if_better(self, other: Conversion) -> None:
        """Extra values are text. Take the result with their types and tables only if the fields of the model depend on that."""
        if other.wrong:
            # An error within an extra value is about its type, and not about a field that a validator has filled.
            of_extras = {f"{key}/" for key in self.document.extras}
            is_better = not self.wrong and all(of_extras.isdisjoint(folders_of(_folder(each.path))) for each in other.wrong)
        else:
            differences = differing_paths(self.instance, other.instance)
            is_better = bool(self.wrong or (differences and differences - self._noise()))
        if is_better:
            self._take(other)

    def _take(self, other: Conversion) -> None:
        self.document, self.instance, self.wrong = other.document, other.instance, other.wrong

    def _noise(self) -> set[Path]:
        """Return the places that differ in each instance, because a default is random, or the time."""
        return differing_paths(self.instance, self._without([])[0])

    def _convert_with_text(self) -> None:
        """Take the result with text in the offers, if that is valid. The field that gets the value 5 may be a string."""
        for is_typed in (False, True):
            for offer in self.document.offers.values():
                offer.withdraw()
                offer.put(is_typed)
            if not is_typed and not (result := attempt(self._model, self.document.content))[1]:
                self.instance, self.wrong = result
                return

    def _convert_without_offers(self, knowledge: Knowledge, values: Values) -> None:
        """Take the result without the offers of the models that fail as a whole, if that is valid.

        A constructor or a validator may fail at any name that it does not know, and unknown keys must not stop a program.
        """
        failed = {_folder(each.path) for each in self.wrong if each.reason != IS_MISSING}
        suspects = [key for key in self.document.offers if not failed.isdisjoint(folders_of(key))]
        if not suspects:
            return
        other = Conversion(self._model, knowledge, values, (), self._refused | dict.fromkeys(suspects, _MAKES_IT_FAIL))
        if other.wrong:
            # A field can be missing because its old name was left out.
            self.wrong = [each for each in other.wrong if each.reason != IS_MISSING] or [*self.wrong, *other.wrong]
        else:
            self._take(other)

    def _without(self, offers: Sequence[Offer]) -> tuple[Any, list[Mismatch]]:
        parts = [offer.withdraw() for offer in offers]
        try:
            return attempt(self._model, self.document.content)
        finally:
            for offer, part in zip(offers, parts, strict=True):
                if part is not MISSING:
                    offer.table[offer.name] = part

    def read_among(self, offers: Iterable[Offer]) -> list[Offer]:
        """Return the offers that make a difference to the result. One name in all instances of a model has one answer."""
        groups: dict[tuple[int, str], list[Offer]] = {}
        for offer in offers:
            groups.setdefault((id(offer.model), offer.name), []).append(offer)
        pending, read, noise = [list(groups.values())] if groups else [], list[Offer](), None
        # The errors of the document itself. `wrong` may be those of another one.
        usual = set(self._without([])[1] if self.wrong and groups else ())
        for _ in range(_TRIALS_COUNT):
            if not pending:
                break
            tried = pending.pop()
            instance, wrong = self._without([offer for group in tried for offer in group])
            differences = differing_paths(self.instance, instance)
            if differences and noise is None:
                noise = self._noise()
            if set(wrong) == usual and differences <= (noise or set()):
                continue
            if len(tried) == 1:
                read += tried[0]
            else:
                pending += tried[: len(tried) // 2], tried[len(tried) // 2 :]
        return [*read, *(offer for tried in pending for group in tried for offer in group)]


def _folder(path: Path) -> str:
    return "".join(f"{name}/" for name in path)
