"""Writes the model card (``README.md``) of an export: base model, license, training data, recipe, contributors and vote."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from dcnr.compute.formats.small_files import README, file_in
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import NOT_REPEATABLE
from dcnr.model.recipe.release_metadata import TRAINED, ReleaseMetadata, base_precision_of, is_mixed, is_trained

_HUB_LICENCE = re.compile(
    r"mit|isc|ncsa|zlib|wtfpl|unlicense|unknown|other|gemma|llama\d(\.\d)?|[al]?gpl(-\d\.\d)?|(apache|afl|artistic|bsl|cc0|ecl|epl|eupl|mpl|osl)-\d\.\d"
    r"|bsd(-[23]-clause(-clear)?)?|cc(-by(-nc)?(-sa|-nd)?-\d\.\d)?|((bigcode|bigscience|creativeml)-)?openrail(-m|\+\+)?|bigscience-bloom-rail-1\.0"
)
"""Matches the usual values that the Hub accepts for ``license``. It rejects a card with an unknown one, which needs ``license_name``."""
_SIGNATURE = "exported from DCNR."


@dataclass(frozen=True, slots=True, kw_only=True)
class Provenance:
    """Where exported weights come from, for their model card."""

    name: str = ""
    origin: Mapping[str, str | int] = field(default_factory=dict)
    """As in :attr:`dcnr.protocol.session.release.Release.origin`."""
    lora: LoRA | None = None
    base: ReleaseMetadata | None = None
    """The release to which the adapter ``lora`` applies."""
    contributions: Mapping[str, str] = field(default_factory=dict)
    """The release's contributors, audits, validation losses and vote, as Markdown by label."""


def model_card(provenance: Provenance, licence: str, *, library: str) -> str:
    """Returns a model card with YAML front matter. ``library``: ``peft`` for an adapter, or ``transformers`` for a complete model."""
    origin, lora, base = provenance.origin, provenance.lora, provenance.base
    hub, revision = origin.get("base_hub", ""), origin.get("base_revision", "")
    facts = {"Base model": "none, it was trained from scratch" if "session" in origin else "not known"}
    if base is None and "hub" in origin:  # An imported model.
        hub, revision = origin["hub"], origin.get("revision", "")
    on_hub = f"{code_span(hub)}, revision {code_span(revision)}" if hub else ""
    if (name := origin.get("base", hub) if base is None else base.name) != hub:
        facts["Base model"] = f"the DCNR release {code_span(name)}"
        if hub:
            facts["Base model"] += f", which comes from {on_hub}"
    elif hub:
        facts["Base model"] = on_hub
    if base is not None and not base.id:  # The adapter was trained outside of a network.
        facts["Base model"] = on_hub or code_span(base.name)
    if base is not None and origin.get("base", base.name) != base.name:
        facts["Continues the adapter"] = code_span(origin["base"])
    if base is not None and (source := origin.get("hub") or origin.get("folder")):
        facts["Imported from"] = code_span(source)
    if "gguf" in (imported := origin if base is None else base.origin):
        file = code_span(imported.get("file", imported["gguf"]))
        facts["Base weights"] = (
            f"those of the GGUF model {file} in {code_span(imported.get('quantization', '?'))}, as `dcnr model export-hf` dequantizes them"
        )
    facts["License"] = code_span(licence) if licence else "not known"
    if "data" in origin:
        facts["Data"] = f"{code_span(origin['data'])}, {code_span(origin.get('examples', '?'))} training examples"
    elif is_trained(origin) or (base is not None and is_trained(base.origin)):
        facts["Data"] = "not known"
    if lora is not None:
        facts["LoRA"] = str(lora) if library == "peft" else f"{lora}, merged into the weights"
    if (precision := base_precision_of(origin)) and "gguf" not in imported:
        facts["Base precision in training"] = precision
    if "step" in origin:
        facts["Steps trained"] = code_span(origin["step"])
    if is_mixed(origin):
        facts["Exactness"] = NOT_REPEATABLE
    facts |= provenance.contributions

    front: dict[str, Any] = {"library_name": library, "pipeline_tag": "text-generation", **_licence_fields(licence)}
    # An adapter only fits the exact weights of its base.
    if hub and (library != "peft" or (base is not None and "hub" in base.origin)):
        front["base_model"] = str(hub)
    front["tags"] = ["dcnr"] if lora is None else ["dcnr", "lora"]
    kind = "A LoRA adapter for `peft`" if library == "peft" else "A model for `transformers`"
    lines = ["---", yaml.safe_dump(front, sort_keys=False).rstrip(), "---", ""]
    lines += [f"# {code_span(provenance.name or 'model')}", "", f"{kind}, {_SIGNATURE}", ""]
    lines += [f"- **{label}:** {text}" for label, text in facts.items()]
    if recipe := _recipe(origin.get("recipe")):
        lines += ["", "## Training recipe", "", *(f"    {line}" for line in recipe.splitlines())]
    return "\n".join(lines) + "\n"


def has_own_readme(folder: Path) -> bool:
    """Whether a folder has a README that no export has written, and that none may replace. An export's may have only the license."""
    text = _readme(folder)
    return text is not None and _SIGNATURE not in text and not re.fullmatch("---\nlicense: .*\n---\n", text)


def exported_origin(folder: Path) -> dict[str, str]:
    """Returns what an import adds to its origin if the folder's model card is that of an export of trained weights."""
    text = _readme(folder) or ""
    return {TRAINED: "yes"} if _SIGNATURE in text and "- **Data:** " in text else {}


def _readme(folder: Path) -> str | None:
    readme = file_in(folder, README)
    return readme.read_text(encoding="utf-8", errors="replace") if readme.is_file() else None


def _licence_fields(licence: str) -> dict[str, str]:
    if not licence or _HUB_LICENCE.fullmatch(licence):
        return {"license": licence} if licence else {}
    return {"license": "other", "license_name": re.sub(r"[^a-z0-9.]+", "-", licence.lower())}


def _recipe(stored: object) -> str:
    """Formats the recipe of a release's origin as YAML; '' = it has none."""
    try:
        return yaml.safe_dump(json.loads(str(stored)), sort_keys=False, default_flow_style=None)
    except (ValueError, RecursionError):
        return ""


def code_span(value: object) -> str:
    """Formats a user's text as a Markdown code span on one line, in which links, images and HTML have no effect."""
    text = "".join(character if character.isprintable() else " " for character in str(value))
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    return f"{fence} {text} {fence}" if "`" in text or not text else f"`{text}`"
