"""Resolves the option ``--chat-template``: a file with a chat template, or another model."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.base.decoding import decoded
from dcnr.client.model_sources import outside_network
from dcnr.compute.formats import hub
from dcnr.compute.formats.gguf.importing import imported_template
from dcnr.compute.formats.gguf.modelfile import render_probes, shows_question
from dcnr.compute.formats.gguf.sources import GgufSource
from dcnr.compute.formats.small_files import read_bytes, read_json, read_template, template_in
from dcnr.compute.formats.sources import is_published
from dcnr.errors import InvalidData, UsageError

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

NONE = "none"
"""The value that means no chat template, as for a base model."""
_GO_TEMPLATE = re.compile(r"\{\{[^{}]*\.(?:Prompt|System|Messages|Response)\b")
_JSON_OBJECT = re.compile(r'\s*\{\s*["}]')
_JSON_STRING = re.compile(r'\s*(?:"chat_template"\s*:\s*)?(".*")[\s,]*', re.DOTALL)
"""Matches the value or the whole line of a template, as it is copied from a ``tokenizer_config.json``."""
_WEB_PAGE = re.compile(r"\s*<(?:!doctype|!--|html)", re.IGNORECASE)
_FILE_BYTES_MOST = 16 << 20
"""Limit for a file with a template. A ``tokenizer_config.json`` may list thousands of tokens."""
_EXPECTED = "expected a Jinja template, as in a chat_template.jinja or tokenizer_config.json, or a model that has one"


def given_template(source: str, net: Client) -> str:
    """Returns the chat template that ``source`` names, '' for :data:`NONE`. No weights are downloaded.

    Raises :class:`UsageError` unless it can write a conversation, and the errors of looking up a model.
    """
    if source == NONE:
        return ""
    template = _read(source, net)
    if not template.strip():
        raise _refusal(source, "no chat template")
    probe = render_probes(template, {"bos_token": "<s>", "eos_token": "</s>"})[0]
    if not shows_question(probe):
        if _GO_TEMPLATE.search(template):
            raise _refusal(source, "a Go template, as in Ollama's Modelfiles")
        raise _refusal(source, "text that leaves out the messages" if isinstance(probe, str) else f"an error ({probe})")
    if "\\n" in str(probe) and "\n" not in str(probe):
        raise _refusal(source, "\\n in place of line breaks, as in a JSON string without its quotes")
    return template


def _read(source: str, net: Client) -> str:
    path = Path(os.path.expanduser(source))
    if os.path.exists(path) and not is_published(str(path.absolute())):
        return read_template(path) if path.is_dir() else _in_file(path)
    if not os.path.exists(path) and (source.startswith((".", "/", "~")) or path.suffix in (".jinja", ".json")):
        raise _refusal(source, "no such file")
    match outside_network(source, net):
        case GgufSource() as model:
            return imported_template(model)
        case hub.OnHub() as on_hub:
            return read_template(hub.describe(on_hub))
        case name:
            return net.weights(name).chat_template


def _in_file(path: Path) -> str:
    """Reads a Jinja file, a JSON file with the field ``chat_template`` or a copy of that field."""
    if path.stat().st_size > _FILE_BYTES_MOST:
        raise _refusal(str(path), f"more than {_FILE_BYTES_MOST:,} bytes")
    data = read_bytes(path)
    try:
        text, _ = decoded(data)
    except InvalidData:
        raise _refusal(str(path), "bytes that are not UTF-8") from None
    if _WEB_PAGE.match(text):
        raise _refusal(str(path), "a web page in place of the raw file")
    if copied := _JSON_STRING.fullmatch(text):
        try:
            return str(json.loads(copied[1]))
        except ValueError:
            raise _refusal(str(path), "text in quotes that is not one JSON string") from None
    return template_in(read_json(path)) if _JSON_OBJECT.match(text) else text.replace("\r\n", "\n")


def _refusal(source: str, found: str) -> UsageError:
    return UsageError(f"chat_template: {source}: found {found}, {_EXPECTED}", argument="chat_template")
