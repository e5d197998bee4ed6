"""Infers the train, validation and test splits from file and folder names, as in the layouts of ``datasets`` and the Hugging Face Hub."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import is_data, kind_of

_SPLITS = {
    "train": "train",
    "training": "train",
    "validation": "validation",
    "valid": "validation",
    "val": "validation",
    "dev": "validation",
    "test": "test",
    "testing": "test",
    "eval": "test",
    "evaluation": "test",
    "data": "train",  # The only split of a dataset without names for them.
}
_NUMBERED = re.compile(r"(?:.*[-_.])?([a-z]+)-(\d{5})-of-(\d{5})(?:-[0-9a-f]+)?")
_NOTES = ("license", "notice", "readme", "requirements")
_TOGETHER = ({"parquet", "arrow"}, {"parquet", "table"}, {"JSON Lines"}, {"text"})
"""Sets of file kinds that may be mixed in one dataset's splits."""
_DESCRIPTIONS = ("dataset_info.json", "dataset_dict.json", "state.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class Splits:
    """File names of a dataset's training and validation splits. ``unused``: its ``test`` files, if it also has a validation split."""

    train: tuple[str, ...]
    validation: tuple[str, ...]
    unused: tuple[str, ...]


def splits(folder: str, names: Sequence[str], *, selected: bool = False) -> Splits | None:
    """Assign the files below ``folder`` to training and validation by their names; ``None`` if the names do not indicate splits.

    Raises :class:`InvalidData` for a missing shard, unless the user has ``selected`` the files; :class:`UsageError` for several datasets.
    """
    data = sorted(name for name in names if is_data(PurePosixPath(name.lower())) and not is_note(name))
    # Beside other data, JSON files describe them.
    data = data or sorted(name for name in names if name.lower().endswith(".json") and not is_note(name))
    kinds = {kind_of(PurePosixPath(name)) for name in data}
    if len(names) < 2 or not any(kinds <= together for together in _TOGETHER):
        return None
    if kinds == {"text"} and len(data) < sum(not is_note(name) for name in names):
        return None  # Other files may be text, too.
    described = any(PurePosixPath(name).name in _DESCRIPTIONS for name in names)
    by_split: dict[str, list[str]] = {}
    places: set[str] = set()
    for name in data:
        split, place = _split_of(PurePosixPath(name))
        if not split:
            return None
        by_split.setdefault(split, []).append(name)
        places.add(place)
    numbered = {name: match for name in data if (match := _NUMBERED.fullmatch(PurePosixPath(name).stem))}
    if not selected:
        for name, match in numbered.items():
            _check_complete(folder, name, match, frozenset(data))
    # Without other signs, names such as train and test say what the files are, but a single one may mean anything.
    if not by_split or not (((described or numbered) and kinds != {"text"} and not selected) or len(by_split) > 1):
        return None
    if len(places) > 1 and kinds <= {"parquet", "arrow"}:
        if "." in places:  # It is no folder that could be named.
            places = {str(PurePosixPath(name).parent) for name in data}
        raise UsageError(f"{folder}: found several datasets, in {', '.join(sorted(places))}: name one of these folders")
    test = tuple(by_split.get("test", ()))
    validation = tuple(by_split.get("validation", ()))
    if "train" not in by_split:
        # The user may have named the folder of a single split.
        return Splits(train=validation + test, validation=(), unused=()) if len(by_split) == 1 else None
    return Splits(train=tuple(by_split["train"]), validation=validation or test, unused=test if validation else ())


def _split_of(path: PurePosixPath) -> tuple[str, str]:
    """Returns the split (train, validation, test or '') that a data file's path indicates, and the folder of its dataset."""
    for folder in path.parents:
        if folder.name != "data" and (split := _SPLITS.get(folder.name.lower())):
            return split, str(folder.parent)
    stem = path.stem.lower()
    numbered = _NUMBERED.fullmatch(stem)
    split = _SPLITS.get(numbered[1] if numbered else stem, "")
    # An npy file is one column, with the name of the file.
    if not split and path.suffix.lower() != ".npy":
        named = {_SPLITS[word] for word in re.findall("[a-z]+", stem) if word in _SPLITS and word != "data"}
        split = named.pop() if len(named) == 1 else ""
    return split, str(path.parent)


def is_note(name: str) -> bool:
    """Whether a file beside a dataset's files describes them, as a README does."""
    path = PurePosixPath(name.lower())
    return path.name in _DESCRIPTIONS or (path.stem in _NOTES and kind_of(path) == "text")


def _check_complete(folder: str, name: str, numbered: re.Match[str], shards: frozenset[str]) -> None:
    """Raises :class:`InvalidData` if the file before one named like ``train-00003-of-00008`` (for the first: the last) is missing."""
    number, count = int(numbered[2]), int(numbered[3])
    before = (number or count) - 1
    start = name.rfind(f"-{numbered[2]}-of-")
    expected = f"{name[:start]}-{before:05}-of-{numbered[3]}"
    if number >= count or not any(shard.startswith(expected) for shard in shards):
        raise InvalidData(f"{folder}: found {name}, but not {expected}{PurePosixPath(name).suffix}: a shard is missing")
