"""The names of GGUF files: the parts of a split file, and the variants of a model, such as ``Q4_K_M``, in a repository or folder."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

from dcnr.errors import InvalidData, UnknownName

LATEST = "latest"
"""The tag that means the default variant, as in Ollama."""
DEFAULT = "Q4_K_M"
_DEFAULT_BITS = 4
_NEAREST_FIRST = (
    *(DEFAULT, "Q4_K", "Q4_K_L", "Q4_K_XL", "Q4_K_S", "IQ4_XS", "IQ4_NL", "Q4_0", "Q4_1"),
    *("Q5_K_S", "Q5_K_M", "Q6_K", "Q8_0", "BF16", "F16"),
)
"""The order among variants that have the same number of bits."""
_IMPORTABLE = re.compile(r"(?:UD-)?(?:Q[4568]_(?:K(?:_[A-Z]+)?|[01])|IQ4_(?:XS|NL)|BF16|FP?16|FP?32)")
_ENDING = re.compile(r"(?:-\d{5}-of-(\d{5}))?(\.gguf)$", re.IGNORECASE)
_VARIANT = re.compile(r"(?<![A-Z\d])(?:UD-)?(?:[IT]?Q\d(?:_[A-Z\d]{1,3})+|BF16|FP?16|FP?32|MXFP4(?:_MOE)?)(?![A-Z\d])")
_COMPANION = re.compile(r"(?i:mmproj|(?:^|/)(?:mtp|eagle3|dflash|dspark)[-/])|(?:mtp|eagle3|dflash|dspark)-[^/]*$")
"""Matches vision projectors and the draft models of speculative decoding, by llama.cpp's keywords. Within a name, their letter case
counts, as it does there: ``Qwen3.5-4B-MTP-Q4_K_M.gguf`` is a complete model."""


def is_gguf_name(file: str) -> bool:
    return _ENDING.search(file) is not None


def stem_of(file: str) -> str:
    """Returns a file's name without its folders, its extension and the number of its part."""
    return _ENDING.sub("", file.rpartition("/")[2])


def variant_of(file: str) -> str:
    """Returns the variant that a file's path names, in upper case, or else the stem of its name."""
    named: list[str] = _VARIANT.findall(file.upper())
    return named[-1] if named else stem_of(file)


def parts_of(file: str) -> list[str]:
    """Returns the names of all parts of a split file, given that of any part. Another file is its only part."""
    ending = _ENDING.search(file)
    if ending is None or not int(ending[1] or 0):
        return [file]
    return [f"{file[: ending.start()]}-{n:05d}-of-{ending[1]}{ending[2]}" for n in range(1, int(ending[1]) + 1)]


def model_files(files: Collection[str]) -> list[str]:
    """Returns the GGUF files that have models: the variant nearest to :data:`DEFAULT` first, and of one variant the shortest name."""
    return sorted(filter(_is_model, files), key=lambda file: (_distance(variant_of(file)), len(file), file))


def _is_model(file: str) -> bool:
    name = stem_of(file).upper()
    # Unlike in llama.cpp, a name such as model-Q4_K_M-imatrix is a model, which was quantized with an importance matrix.
    is_importance_matrix = name.startswith("IMATRIX") or ("IMATRIX" in name and not _VARIANT.search(name))
    return is_gguf_name(file) and not is_importance_matrix and not _COMPANION.search(file)


def is_importable(variant: str) -> bool:
    """Whether a variant's name promises tensor types that are supported."""
    return _IMPORTABLE.fullmatch(variant) is not None


def _distance(variant: str) -> tuple[int, ...]:
    """Sort key of a variant: first those that can be imported, then files that name none, then the others, each nearest to 4 bits first."""
    if not _VARIANT.fullmatch(variant):
        return (1,)
    plain, bits = variant.removeprefix("UD-"), int(re.findall(r"\d+", variant)[0])
    place = _NEAREST_FIRST.index(plain) if plain in _NEAREST_FIRST else len(_NEAREST_FIRST)
    return 0 if is_importable(variant) else 2, abs(bits - _DEFAULT_BITS), place, variant != plain


def choice_remarks(where: str, variants: Sequence[str]) -> tuple[str, ...]:
    """Returns a remark that names the first of ``variants`` as the choice, unless it is the usual or the only one."""
    if len(variants) <= 1 or variants[0] == DEFAULT:
        return ()
    return (f"{where} has no variant {DEFAULT}, so the nearest one is taken: {variants[0]}",)


def variants_of(files: Collection[str]) -> tuple[str, ...]:
    """Returns the variants of the models among ``files``, the default one first."""
    return tuple(dict.fromkeys(map(variant_of, model_files(files))))


def choose(where: str, files: Collection[str], tag: str = LATEST) -> list[str]:
    """Returns the parts of the file that ``tag`` means: a variant or file name in any letter case, or :data:`LATEST`.

    Raises :class:`UnknownName`, and :class:`InvalidData` if a part is missing. ``where`` names the repository or folder.
    """
    models, wanted = model_files(files), (tag.upper(), f"UD-{tag.upper()}")
    matches = [file for file in files if is_gguf_name(file) and tag.lower() in (file.lower(), stem_of(file).lower())]
    matches += [file for variant in wanted for file in models if variant_of(file) == variant]
    if tag.lower() == LATEST:
        matches += models
    companions = sorted(filter(is_gguf_name, files))
    if companions and not matches and not models:
        raise UnknownName(
            f"{where}: found only GGUF files such as {companions[0]}, whose name means a draft model, a vision projector or an "
            "importance matrix: add the file of the model itself, or name a file if it is a complete model"
        )
    if not matches:
        known = ", ".join(sorted(variants_of(files)))
        others = f" {tag}, but these variants: {known}" if known else ""
        raise UnknownName(f"{where} has no GGUF file{others}")
    parts = parts_of(matches[0])
    if missing := set(parts).difference(files):
        raise InvalidData(f"{where}: found no {min(missing)}, expected all {len(parts)} parts of the split file")
    return parts
