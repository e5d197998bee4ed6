"""Chat templates for GGUF files that have none, as many of Ollama's: the usual format of the family that the special tokens identify.

They write conversations and switch thinking on and off, but have no tool calls.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

_GO_ACTION = re.compile(r"\{\{[^{}]*\}\}")
_SYSTEM_IN_QUESTION = (
    "{% set system = messages[0].content | trim ~ '\\n\\n' if messages[0].role == 'system' else '' %}"
    "{% for message in (messages[1:] if system else messages) %}"
    "{% set content = (system if loop.first else '') ~ message.content | trim %}"
)
"""Begins the loop over the messages in a format that has no system message, whose text goes before the first question."""
_MISTRAL_TURN = "{% if message.role == 'assistant' %}{{ content }}</s>{% else %}[INST]{{ content }}[/INST]{% endif %}"


@dataclass(frozen=True, slots=True, kw_only=True)
class UsualFormat:
    """How the chat models of a family write conversations."""

    name: str
    begin: str
    """The special token that begins a message."""
    end: str
    """The special token that ends an answer."""
    template: str


def _prompt(text: str, more: str = "") -> str:
    """Returns the end of a template, which begins an answer with ``text`` and the output of the template ``more``."""
    return "{% if add_generation_prompt %}{{ '" + text + "' }}" + more + "{% endif %}"


def _with_headers(
    name: str, header: tuple[str, str], end: str, after: str, first: str = "", more: str = ""
) -> UsualFormat:
    """Returns a format whose messages are the role within ``header``, the content, ``end`` and ``after``. The template ``first`` comes
    before them, and ``more`` after the header of the next answer."""
    message = f"'{header[0]}' ~ message.role ~ '{header[1]}' ~ message.content ~ '{end}{after}'"
    loop = "{% for message in messages %}{{ " + message + " }}{% endfor %}"
    return UsualFormat(
        name=name, begin=header[0], end=end, template=first + loop + _prompt("assistant".join(header), more)
    )


def _chatml(added: Collection[str], architecture: str) -> UsualFormat:
    thinking = ""
    if "<think>" in added:
        thinking = "{% if enable_thinking is defined and not enable_thinking %}{{ '<think>\\n\\n</think>\\n\\n' }}"
        thinking += "{% else %}{{ '<think>\\n' }}{% endif %}" if architecture.startswith("qwen35") else "{% endif %}"
    return _with_headers("ChatML", ("<|im_start|>", "\\n"), "<|im_end|>", "\\n", more=thinking)


def _gemma() -> UsualFormat:
    turn = "{{ '<start_of_turn>' ~ ('model' if message.role == 'assistant' else 'user') ~ '\\n' ~ content ~ '<end_of_turn>\\n' }}"
    template = "{{ bos_token }}" + _SYSTEM_IN_QUESTION + turn + "{% endfor %}" + _prompt("<start_of_turn>model\\n")
    return UsualFormat(name="Gemma", begin="<start_of_turn>", end="<end_of_turn>", template=template)


def _gemma4(*, large: bool) -> UsualFormat:
    """Returns Gemma 4's format. If a ``large`` model is not to think, its prompt ends with empty reasoning."""
    turns = (
        "{{ bos_token }}{% if enable_thinking and messages[0].role != 'system' %}{{ '<|turn>system\\n<|think|>\\n<turn|>\\n' }}{% endif %}"
        "{% for message in messages %}{% if message.role == 'assistant' %}"
        "{{ '<|turn>model\\n' ~ message.content.split('<channel|>')[-1] | trim }}{% else %}{{ '<|turn>' ~ message.role ~ '\\n' }}"
        "{% if enable_thinking and loop.first and message.role == 'system' %}{{ '<|think|>\\n' }}{% endif %}"
        "{{ message.content | trim }}{% endif %}{{ '<turn|>\\n' }}{% endfor %}"
    )
    no_reasoning = "{% if not enable_thinking %}{{ '<|channel>thought\\n<channel|>' }}{% endif %}" if large else ""
    return UsualFormat(
        name="Gemma 4", begin="<|turn>", end="<turn|>", template=turns + _prompt("<|turn>model\\n", no_reasoning)
    )


def _mistral(added: Collection[str]) -> UsualFormat:
    turn = _SYSTEM_IN_QUESTION + _MISTRAL_TURN
    if "[SYSTEM_PROMPT]" in added:
        turn = (
            "{% for message in messages %}{% set content = message.content %}{% if message.role == 'system' %}"
            "[SYSTEM_PROMPT]{{ content }}[/SYSTEM_PROMPT]{% else %}" + _MISTRAL_TURN + "{% endif %}"
        )
    return UsualFormat(name="Mistral", begin="[INST]", end="</s>", template="{{ bos_token }}" + turn + "{% endfor %}")


def usual_format(metadata: Mapping[str, Any], added: Collection[str], eos: str, modelfile: str) -> UsualFormat | None:
    """Returns the format that a file's ``added`` tokens identify; ``None`` = they fit none, or several.

    Fine-tuned models often keep the tokens of their base, but use another format. So ``modelfile``, the Go template of a model in Ollama,
    decides if it writes any text of its own. Among several formats, the token ``eos`` does.
    """
    formats = [
        _chatml(added, str(metadata.get("general.architecture"))),
        _with_headers(
            "Llama 3", ("<|start_header_id|>", "<|end_header_id|>\\n\\n"), "<|eot_id|>", "", first="{{ bos_token }}"
        ),
        _with_headers("Granite", ("<|start_of_role|>", "<|end_of_role|>"), "<|end_of_text|>", "\\n"),
        _gemma(),
        _gemma4(large=not metadata.get("gemma4.embedding_length_per_layer_input")),
        _mistral(added),
    ]
    fitting = [one for one in formats if one.begin in added and one.end in added]
    if _GO_ACTION.sub("", modelfile).strip():
        fitting = [one for one in fitting if one.begin in modelfile]
    if len(fitting) > 1:
        fitting = [one for one in fitting if one.end == eos]
    return fitting[0] if fitting else None
