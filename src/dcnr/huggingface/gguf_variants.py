"""The names of GGUF files: the parts of a split file, and the variants of a model, such as ``Q4_K_M``, in a repository or folder."""

from __future__ import annotations

import re
from collections.abc import Collection

from dcnr.errors import InvalidData, UnknownName

LATEST = "latest"
"""The tag that means the default variant, as in Ollama."""
PREFERRED = ("Q4_K_M", "Q4_K_S", "IQ4_XS", "Q4_0", "Q5_K_M", "Q5_K_S", "Q6_K", "Q8_0", "BF16", "F16", "FP16", "F32")
"""Variants that can be imported. The default is the first one that a repository or folder has."""
_ENDING = re.compile(r"(?:-\d{5}-of-(\d{5}))?(\.gguf)$", re.IGNORECASE)
_VARIANT = re.compile(r"(?<![A-Z\d])(?:UD-)?(?:[IT]?Q\d(?:_[A-Z\d]{1,3})+|BF16|FP?16|FP?32|MXFP4(?:_MOE)?)(?![A-Z\d])")
_NO_MODEL = re.compile(r"mmproj|(?:^|/)imatrix[^/]*$", re.IGNORECASE)
"""Matches vision projectors and importance matrices, which are GGUF files too."""


def is_gguf_name(file: str) -> bool:
    return _ENDING.search(file) is not None


def stem_of(file: str) -> str:
    """Returns a file's name without its folders, its extension and the number of its part."""
    return _ENDING.sub("", file.rpartition("/")[2])


def variant_of(file: str) -> str:
    """Returns the variant that a file's path names, in upper case, or else the stem of its name."""
    return str([stem_of(file), *_VARIANT.findall(file.upper())][-1])


def parts_of(file: str) -> list[str]:
    """Returns the names of all parts of a split file, given that of any part. Another file is its only part."""
    ending = _ENDING.search(file)
    if ending is None or not int(ending[1] or 0):
        return [file]
    return [f"{file[: ending.start()]}-{n:05d}-of-{ending[1]}{ending[2]}" for n in range(1, int(ending[1]) + 1)]


def model_files(files: Collection[str]) -> list[str]:
    """Returns the GGUF files that have models, the shortest name first."""
    models = (file for file in files if is_gguf_name(file) and not _NO_MODEL.search(file))
    return sorted(models, key=lambda file: (len(file), file))


def choose(where: str, files: Collection[str], tag: str = LATEST) -> list[str]:
    """Returns the parts of the file that ``tag`` means: a variant or file name in any letter case, or :data:`LATEST`.

    Raises :class:`UnknownName`, and :class:`InvalidData` if a part is missing. ``where`` names the repository or folder.
    """
    models, wanted = model_files(files), PREFERRED if tag.lower() == LATEST else (tag.upper(), f"UD-{tag.upper()}")
    matches = [file for file in files if is_gguf_name(file) and tag.lower() in (file.lower(), stem_of(file).lower())]
    matches += [file for variant in wanted for file in models if variant_of(file) == variant]
    if not (matches := matches or models * (wanted is PREFERRED)):
        known = ", ".join(sorted(set(map(variant_of, models))))
        raise UnknownName(f"{where} has no GGUF file" + f" {tag}, but these variants: {known}" * bool(known))
    parts = parts_of(matches[0])
    if missing := set(parts).difference(files):
        raise InvalidData(f"{where}: found no {min(missing)}, expected all {len(parts)} parts of the split file")
    return parts
