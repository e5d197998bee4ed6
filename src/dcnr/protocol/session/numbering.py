"""Checks that a dataset numbers its tokens and classes as the initial weights of a session have learned them.

Clients check before the upload, and orchestrators before they create the session.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from shlex import quote
from typing import Any

from dcnr.errors import InvalidData
from dcnr.ids import VNodeId
from dcnr.model.graph import Definition
from dcnr.model.recipe.columns import Pairs, Wanted, applied
from dcnr.model.recipe.dataset import Manifest, template_sha256
from dcnr.model.recipe.release_metadata import SAME_IDS, TOKENIZER_CONFIG
from dcnr.protocol.session.release import Release

TRAINED = "bpe:"
"""Prefix of the kind of a tokenizer that was trained on the text of its dataset."""

Labels = tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Learned:
    """The tokenizer, columns and class labels with which the source of initial weights, a session or a release, was trained."""

    name: str
    """Id or name of the session or release, as the user gave it."""
    kind: str = "session"
    """``session`` or ``release``."""
    tokenizer: str
    """The sha256 of the tokenizer; empty if the model reads no text."""
    generation: Mapping[str, Any] = field(default_factory=dict)
    """Generation defaults and named tokens of the release, as in :attr:`dcnr.protocol.session.release.Release.generation`."""
    release: Release | None = None
    """The release itself, or the one from which the session descends, which has the chat template. Only clients look it up."""
    columns: Pairs
    """The dataset columns that the model's inputs and targets read in training."""
    definition: Definition
    manifest: Manifest | None
    """Manifest of the training dataset; ``None`` = it was deleted, or is not known."""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"

    def labels(self, columns: Wanted) -> dict[str, Labels]:
        """Returns the known class labels by column name in new files. ``columns``: the user's mapping of inputs, targets or former columns."""
        if self.manifest is None:
            return {}
        kept = self.manifest.kept
        labels = {kept.get(entry.column, (entry.column,))[0]: entry.labels for entry in self.manifest.classes}
        read = dict(self.columns)
        # New files may have the column under the name of what reads it.
        labels = {name: labels[column] for name, column in read.items() if column in labels} | labels
        named = {column: read.get(name, name) for name, column in columns.items() if isinstance(column, str)}
        return labels | {column: labels[former] for column, former in named.items() if former in labels}


def check_numbers(learned: Learned, definition: Definition, columns: Pairs, manifest: Manifest) -> list[str]:
    """Compares the token and class numbers of a dataset, whose ``columns`` the model reads, with those of ``learned``. Returns a warning
    for each column that cannot be compared. Raises :class:`InvalidData` if a number has another meaning."""
    if manifest.tokenizer is not None:
        _check_tokens(learned, manifest)
        return []
    before = list(_reads(learned.definition, learned.columns))
    places = {read.place: read.column for read in before}
    names = {read.name: read.column for read in before}
    remarks: list[str] = []
    for read in _reads(definition, columns):
        # Match by name too, because a new VNode without parameters may have changed the place at which the column enters.
        column = places.get(read.place) or names.get(read.name)
        now = manifest.labels_in(read.column)
        then = learned.manifest.labels_in(column) if learned.manifest is not None and column is not None else {}
        for part in dict.fromkeys((*now, *then)):
            what = f"column {part!r} in {read.column!r}" if part else f"column {read.column!r}"
            if column is None:
                unknown = f"no input and no target of that {learned.kind} has the name {read.name[0]!r}"
            elif learned.manifest is None:
                gone = "was deleted" if learned.kind == "session" else "is not known"
                unknown = f"the dataset of that {learned.kind} {gone}"
            else:
                unknown = _unknown(part, now.get(part), then.get(part))
            if unknown:
                remarks.append(
                    f"{what}: it is not known whether its classes have the numbers that {learned} has learned, "
                    f"because {unknown}"
                )
            elif changed := _changed(now.get(part), then.get(part)):
                remedy = _remedy(learned, part or read.column, part or column or "", now.get(part), then.get(part))
                raise InvalidData(
                    f"{what} of dataset {manifest.name!r} has other class numbers than {learned} has learned: "
                    f"{changed}. {remedy}"
                )
    return list(dict.fromkeys(remarks))


def check_template(learned: Learned | None, manifest: Manifest) -> list[str]:
    """Compares the chat template of a dataset with the one with which the trained model will be served: that of ``learned``, or the plain
    one for new weights. Raises :class:`InvalidData` if a release has another one, and returns a warning for other differences."""
    release = None if learned is None else learned.release
    if manifest.chat is None or manifest.chat.template == template_sha256(release.chat_template if release else ""):
        return []
    if learned is None or release is None:
        return [
            f"dataset {manifest.name!r} was prepared with a chat template, but this model has none, so chats with it will have another "
            "format than its training"
        ]
    raise InvalidData(
        f"dataset {manifest.name!r} was prepared with another chat template than that of {learned}, with which the result would be served: "
        f"train from the files, or add them again with `dcnr data add FILE --like {quote(learned.name)}`"
    )


def _unknown(part: str, now: Labels | None, then: Labels | None) -> str:
    """Returns why the class numbers of a column (or ``part``) cannot be compared with the trained ones, or ''. ``None`` = no labels."""
    given = now or then or ()
    if (now is not None and then is not None) or given == tuple(map(str, range(len(given)))):
        return ""
    # The numbers in an input may be of any kind, those of a target are classes.
    if part or not all(map(str.isdecimal, given)):
        return f"{'this column' if now is None else 'its column'} has numbers in place of labels"
    return ""


def _changed(now: Labels | None, then: Labels | None) -> str:
    """Describes the first class whose label has changed, or returns ''. On a side without labels, the numbers stand for themselves."""
    numbers = tuple(map(str, range(len(now or then or ()))))
    pairs = enumerate(zip(now or numbers, then or numbers, strict=False))
    return next((f"class {number} is {new!r}, and was {old!r}" for number, (new, old) in pairs if new != old), "")


def _remedy(learned: Learned, column: str, former: str, now: Labels | None, then: Labels | None) -> str:
    """Suggests the flags that give ``column`` the class numbers of ``former``, its counterpart in the data of ``learned``."""
    if then is None:
        return f"That {learned.kind} has read the numbers of this column as they are: leave {column!r} out of --classes when you add the data"
    options = f"--like {quote(learned.name)}"
    if now is None:
        options = f"--classes {quote(column)} {options}"
    if column not in learned.labels({}):
        options = f"--column {quote(f'{former}=COLUMN')} {options}"
    return (
        f"To keep the numbers, add the data again with the same options and `{options}`. To learn other classes with these "
        "weights, write numbers in place of labels"
    )


def _check_tokens(learned: Learned, manifest: Manifest) -> None:
    """Checks a text dataset's tokenizer against that of the weights. If these were trained on a table of token ids, the user must know it."""
    assert manifest.tokenizer is not None
    known = learned.tokenizer
    config = learned.generation.get(TOKENIZER_CONFIG)
    same_ids = config.get(SAME_IDS) if isinstance(config, dict) else None
    fitting = [known, *(same_ids if isinstance(same_ids, list) else ())]
    if manifest.tokenizer.sha256 in fitting or not (known or manifest.tokenizer.kind.startswith(TRAINED)):
        return
    problem = f"dataset {manifest.name!r} has other token numbers than {learned} has learned"
    if not known:
        raise InvalidData(
            f"{problem}: its tokenizer was trained on its own text. Add the text with the tokenizer file from which the numbers of "
            f"that {learned.kind} come (`dcnr data add --tokenizer FILE`)"
        )
    raise InvalidData(
        f"{problem}, because it has another tokenizer. `dcnr data add --like {quote(learned.name)}` uses the right one, and so does "
        f"`dcnr train --init-from {quote(learned.name)}` with the files and without --tokenizer"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _Read:
    """The dataset column that one input, or the target of one cost, reads."""

    place: tuple[VNodeId, int, bool]
    """The VNode and slot that the column feeds or is compared with, and whether it is an input."""
    name: tuple[str, bool]
    """The name of the input or of the target, and whether it is an input."""
    column: str


def _reads(definition: Definition, columns: Pairs) -> Iterator[_Read]:
    read = applied(definition, columns)
    for entry, after in zip(definition.inputs, read.inputs, strict=True):
        yield _Read(place=(entry.node_id, entry.slot_id, True), name=(entry.name, True), column=after.column)
    targets = {
        cost.node_id: (cost.target, after.target) for cost, after in zip(definition.costs, read.costs, strict=True)
    }
    for edge in definition.edges:
        if edge.target in targets:
            name, column = targets[edge.target]
            yield _Read(place=(edge.source, edge.source_slot, False), name=(name, False), column=column)
