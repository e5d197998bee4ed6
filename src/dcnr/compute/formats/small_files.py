"""Reads the small files of a ``transformers`` folder: JSON configs, generation defaults, the chat template and the license."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from dcnr.base.installation import pip_command
from dcnr.base.platform.shell import command_line
from dcnr.compute.formats.named_templates import merged_templates
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import POINTED, POINTER

TOKENIZER = "tokenizer.json"
TOKENIZER_CONFIG = "tokenizer_config.json"
OTHER_TOKENIZERS = ("tokenizer.model", "spiece.model", "tekken.json", "vocab.json", "merges.txt", "vocab.txt")
"""Files of tokenizers in formats that need the code of a tokenizer class in ``transformers``."""
GENERATION = "generation_config.json"
TEMPLATE = "chat_template.jinja"
TEMPLATES = "additional_chat_templates"
"""The folder with the named chat templates other than the default one."""
MODULES, POOLING = "modules.json", "1_Pooling/config.json"
"""The files in which ``sentence-transformers`` describes how an embedding model makes one vector of a text."""
README = "README.md"
_LICENCE = re.compile(r"^(license|license_name):[ \t]*[\"']?([^\"'\n#]+)", re.MULTILINE)
_SPECIAL = ("bos_token_id", "eos_token_id", "pad_token_id")
GENERATION_FIELDS = (*_SPECIAL, "do_sample", "temperature", "top_k", "top_p", "min_p", "repetition_penalty")
"""Defaults for generated text that are read from ``config.json`` if there is no ``generation_config.json``, as in ``transformers``."""
_NAMED_MOST = 4
_NOT_OF_TEXT = ("_from_model_config", "output_attentions", "output_hidden_states", "transformers_version", "use_cache")


def file_in(folder: Path, name: str) -> Path:
    """Find a file ignoring case, which some programs and file systems change. Returns ``folder / name`` if there is none."""
    exact = folder / name
    if exact.exists() or not folder.is_dir():
        return exact
    return next((path for path in sorted(folder.iterdir()) if path.name.lower() == name.lower()), exact)


def some(names: Collection[str]) -> str:
    """Lists the first few names for a message, and how many more there are."""
    shown = ", ".join(list(names)[:_NAMED_MOST])
    return f"{shown} and {len(names) - _NAMED_MOST:,} more" if len(names) > _NAMED_MOST else shown


def read_bytes(path: Path) -> bytes:
    """Read a file. Raises :class:`InvalidData` if it cannot be read, or is a Git LFS pointer."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise InvalidData(f"{path}: cannot be read: {error.strerror}") from error
    if data.startswith(POINTER):
        raise InvalidData(f"{path}: found {POINTED}")
    return data


def read_json(path: Path) -> dict[str, Any]:
    """Read a JSON object in any Unicode encoding. Raises :class:`InvalidData`."""
    try:
        document = json.loads(read_bytes(path))
    except (ValueError, RecursionError) as error:
        raise InvalidData(f"{path}: found text that is not valid JSON ({error}), expected a JSON object") from error
    if not isinstance(document, dict):
        raise InvalidData(f"{path}: found JSON that is not an object, expected an object with fields")
    return document


def read_optional(path: Path) -> dict[str, Any]:
    """Read a file with a JSON object; empty if there is no such file."""
    return read_json(path) if path.is_file() else {}


def read_generation(folder: Path, config: Mapping[str, Any]) -> dict[str, Any]:
    """Read the generation defaults. ``generation_config.json`` takes precedence over ``config``."""
    own = file_in(folder, GENERATION)
    inherited = _SPECIAL if own.is_file() else GENERATION_FIELDS
    defaults = {name: config[name] for name in inherited if name in config} | read_optional(own)
    ends = defaults.get("eos_token_id")
    if isinstance(ends, int):
        defaults["eos_token_id"] = [ends]
    return {name: value for name, value in defaults.items() if value is not None and name not in _NOT_OF_TEXT}


def read_template(folder: Path) -> str:
    """The chat template, '' = none. Named templates are merged into one. New versions of ``transformers`` give each a file of its own."""
    files = {path.stem: path for path in sorted(file_in(folder, TEMPLATES).glob("*.jinja"))}
    files["default"] = file_in(folder, TEMPLATE)
    named = {name: _text(path) for name, path in files.items() if path.is_file()}
    return template_in({} if "default" in named else read_optional(file_in(folder, TOKENIZER_CONFIG)), named)


def template_in(settings: Mapping[str, Any], in_files: Mapping[str, str] | None = None) -> str:
    """The chat template of a parsed ``tokenizer_config.json``, '' = none. ``in_files``: named templates that take precedence."""
    given = settings.get("chat_template", {})
    if isinstance(given, list):
        given = {str(entry.get("name")): entry.get("template") for entry in given if isinstance(entry, dict)}
    named = (given if isinstance(given, dict) else {"default": given}) | dict(in_files or {})
    return merged_templates({name: one for name, one in named.items() if isinstance(one, str) and one})


def read_licence(folder: Path) -> str:
    """Read the license identifier from the model card; '' = none."""
    card = file_in(folder, README)
    if not card.is_file():
        return ""
    begin, *rest = _text(card).replace("\r\n", "\n").split("---\n", 2)
    if begin.strip() or len(rest) < 2:
        return ""
    fields: dict[str, str] = {key: value.strip() for key, value in _LICENCE.findall(rest[0])}
    licence = fields.get("license", "")
    return fields.get("license_name", licence) if licence == "other" else licence


def _text(path: Path) -> str:
    return read_bytes(path).decode("utf-8-sig", "replace")


def check_tokenizer_format(folder: Path) -> None:
    """Raises :class:`InvalidData` if the folder has a tokenizer, but not as ``tokenizer.json``. Its release could never read text."""
    others = [name for name in OTHER_TOKENIZERS if file_in(folder, name).is_file()]
    if others and not file_in(folder, TOKENIZER).is_file():
        program = (
            "import sys, transformers; transformers.AutoTokenizer.from_pretrained(sys.argv[1])"
            ".backend_tokenizer.save(sys.argv[2])"
        )
        convert = command_line(sys.executable, "-P", "-c", program, str(folder), str(folder / TOKENIZER))
        raise InvalidData(
            f"{folder}: found a tokenizer only as {' and '.join(others)}, expected {TOKENIZER}. Convert it, then import the model "
            f"again: {pip_command('transformers', 'sentencepiece', 'protobuf')}; {convert}"
        )
