"""Writes the Modelfile of a GGUF export. Ollama's templates are in Go's language, into which Jinja cannot be translated in general.

So the chat template renders conversations of markers, and the text between them becomes the Go template. That includes a default system
message. Longer conversations check the result.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence

from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.errors import UsageError
from dcnr.model.recipe.release_metadata import ReleaseMetadata

_SYSTEM = "DcnrSystem"
_TURNS = [f"DcnrTurn{number}" for number in range(5)]
_PROBES = [(system, _TURNS[:length]) for system in (False, True) for length in (1, 3, 5)]
"""The conversations that are rendered: whether one has a system message, and its other messages."""
_MARKER = re.compile("|".join([_SYSTEM, *_TURNS]))


def render_probes(template: str, named: Mapping[str, str]) -> list[str | UsageError]:
    """Returns the prompt of each probe, or the template's refusal. The first is a single question. ``named``: ``bos_token`` and others."""

    def messages(system: bool, turns: Sequence[str]) -> list[dict[str, str]]:
        pairs = [("system", _SYSTEM)] if system else []
        pairs += zip(["user", "assistant"] * len(turns), turns, strict=False)
        return [{"role": role, "content": content} for role, content in pairs]

    async def render() -> list[str | UsageError]:
        async with ChatTemplates() as templates:
            return await templates.render_all(template, [{**named, "messages": messages(*one)} for one in _PROBES])

    return asyncio.run(render())


def shows_question(probe: str | UsageError) -> bool:
    """Whether a result of :func:`render_probes` has the text of its first question."""
    return isinstance(probe, str) and _TURNS[0] in probe


def modelfile(
    file_name: str,
    probes: Sequence[str | UsageError],
    stops: Sequence[str],
    parameters: Mapping[str, float],
    base: ReleaseMetadata | None,
) -> str | None:
    """Returns a Modelfile, or ``None`` if the results of :func:`render_probes` have no form that it can express. ``base``: the release,
    imported from a GGUF file, for which the file is an adapter."""
    if (template := _go_template(probes)) is None:
        return None
    lines = [f"FROM ./{file_name}"] if base is None else [f"FROM {_source(base)}", f"ADAPTER ./{file_name}"]
    lines.append(f'TEMPLATE """{template}"""')
    # Values have no escapes. An end token that cannot be quoted still ends an answer, by its id in the GGUF file.
    quotable = (stop for stop in stops if '"' not in stop and stop.replace("\n", "").isprintable())
    lines += [f'PARAMETER stop "{stop}"' for stop in quotable]
    lines += [f"PARAMETER {name} {value}" for name, value in parameters.items()]
    return "\n".join(lines) + "\n"


def _source(base: ReleaseMetadata) -> str:
    """Returns the name under which Ollama finds the file of an imported release. A local file has to be beside the Modelfile."""
    origin = base.origin
    name = f"hf.co/{origin.get('gguf')}" if "hub" in origin else f"./{origin.get('file', 'base.gguf')}"
    return re.sub(r'[^\S ]|"', "_", str(origin.get("ollama", name)))


def _go_template(probes: Sequence[str | UsageError]) -> str | None:
    pieces, with_system = _MARKER.split(str(probes[1])), _MARKER.split(str(probes[3]))
    if len(pieces) != 4:
        return None
    start, before_answer, before_question, end = pieces
    before_system, after_system = with_system[:2] if len(with_system) == 3 else ("", "")

    def prompts(first: str, last: str) -> list[str]:
        """The prompts of three probes that begin with ``first``, and have ``last`` before their last question."""
        turns = [turn + (before_question if number % 2 else before_answer) for number, turn in enumerate(_TURNS)]
        return [first + "".join(turns[:count]) + last + _TURNS[count] + end for count in (0, 2, 4)]

    if probes[:3] != prompts(start, ""):
        return None
    opening, late = _literal(start), ""
    if probes[3:] == prompts(before_system + _SYSTEM + after_system, ""):
        system = _literal(before_system) + "{{ .System }}" + _literal(after_system)
        opening = "{{ if .System }}" + system + "{{ else }}" + opening + "{{ end }}"
    elif probes[3:] == prompts(start, _SYSTEM + after_system):  # As Mistral's does.
        system = "{{ $.System }}" + _literal(after_system)
        late = "{{ if and $.System (eq (len (slice $.Messages $i)) 1) }}" + system + "{{ end }}"
    elif all(isinstance(probe, UsageError) for probe in probes[3:]):
        # Calling a template that does not exist is how a Go template can fail with a message.
        opening += '{{ if .System }}{{ template "this model takes no system message" . }}{{ end }}'
    elif probes[3:] != probes[:3]:
        return None
    # Ollama drops old messages when the context is full, so an answer can come first. It is skipped.
    return (
        opening
        + '{{ $role := "" }}{{ range $i, $m := .Messages }}{{ if eq .Role "user" }}'
        + ("{{ if $role }}" + _literal(before_question) + "{{ end }}" + late + "{{ .Content }}{{ $role = .Role }}")
        + '{{ else if and $role (eq .Role "assistant") }}'
        + (_literal(before_answer) + "{{ .Content }}{{ $role = .Role }}{{ end }}{{ end }}")
        + ('{{ if ne $role "assistant" }}' + _literal(end) + "{{ end }}")
    )


def _literal(text: str) -> str:
    """Returns a Go template that prints ``text``. Its quotes, braces and line breaks can end neither the template nor the directive."""
    escapes = {"\n": r"\n", '"': r"\x22", "\\": r"\\"}
    escaped = "".join(escapes.get(one, one if one.isprintable() else rf"\U{ord(one):08x}") for one in text)
    return '{{ "' + escaped + '" }}' if text else ""
