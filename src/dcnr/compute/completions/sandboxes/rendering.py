"""A sandbox process that renders chat templates, because an untrusted template may compute for ever or fill the memory.

``python -m dcnr.compute.completions.sandboxes.rendering CPU_S MEMORY_BYTES CHARACTERS``. Each line of the input is a JSON object with the arguments of
:func:`render`, each line of the output one with ``text``, or with ``error``: a sentence about the template or the conversation. The
system ends the process when it has computed for CPU_S, without a reply.

The environment is that of ``transformers``, for which templates are written.
"""

from __future__ import annotations

import datetime
import json
import sys
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, NoReturn

from jinja2 import Template, TemplateError, nodes
from jinja2.ext import Extension, loopcontrols
from jinja2.parser import Parser
from jinja2.sandbox import ImmutableSandboxedEnvironment

from dcnr.base.platform import sandbox

_PYTHON_ERRORS = (ArithmeticError, LookupError, TypeError, ValueError, AttributeError, RecursionError)
_CONTINUE = "DCNR_CONTINUES_HERE "
"""Marker for ``continue_final_message``: appended to the last message, to cut the prompt there. Its space shows any trimming."""


class _Generation(Extension):
    """Jinja extension for the ``{% generation %}`` tag, with which chat templates mark what is trained on. It prints its content."""

    tags = {"generation"}  # noqa: RUF012 - As the base declares it.

    def parse(self, parser: Parser) -> list[nodes.Node]:
        next(parser.stream)
        return parser.parse_statements(("name:endgeneration",), drop_needle=True)


class TemplateRefusal(TemplateError):
    """Raised when the template itself refuses the conversation."""


def _raise(message: object) -> NoReturn:
    raise TemplateRefusal(str(message))


def _to_json(value: Any, ensure_ascii: bool = False, **options: Any) -> str:
    """The ``tojson`` filter. Unlike Jinja's own, it does not escape characters for HTML."""
    return json.dumps(value, ensure_ascii=ensure_ascii, **options)


_ENVIRONMENT = ImmutableSandboxedEnvironment(
    trim_blocks=True, lstrip_blocks=True, extensions=[loopcontrols, _Generation]
)
_ENVIRONMENT.filters["tojson"] = _to_json
_ENVIRONMENT.globals["raise_exception"] = _raise


@lru_cache(maxsize=16)
def _compiled(template: str) -> Template:
    return _ENVIRONMENT.from_string(template)


def render(template: str, variables: dict[str, Any], most: int, unix_s: float | None = None) -> dict[str, str]:
    """Renders a template to at most ``most`` characters. With ``continue_final_message``, the text ends in the last message's content.
    ``unix_s``: the time that the template reads; ``None`` = the current one. The variable ``setting_date`` replaces it, and says
    that the first message has a community's setting."""
    now = datetime.datetime.now() if unix_s is None else datetime.datetime.fromtimestamp(unix_s)
    defaults = {"tools": None, "documents": None, "strftime_now": lambda pattern: now.strftime(pattern)}
    try:
        continued = variables.pop("continue_final_message", False)
        if continued:
            variables["messages"][-1]["content"] += _CONTINUE
        generate = _generated_in_setting if "setting_date" in variables else _generated
        text = generate(_compiled(template), defaults | variables, most)
        text.encode()  # A template can write lone surrogates, which no tokenizer reads.
        return {"text": _before_continuation(text) if continued else text}
    except TemplateRefusal as error:
        return {"error": str(error).encode(errors="replace").decode()}
    except MemoryError:
        return {"error": "the model's chat template needs too much memory"}
    except (TemplateError, *_PYTHON_ERRORS) as error:
        return {"error": f"the model's chat template cannot be used for this conversation: {error}"}


def _generated_in_setting(template: Template, variables: dict[str, Any], most: int) -> str:
    """Renders on the setting's date. If the template refuses the system message, its text goes before the first question."""
    today = datetime.date.fromisoformat(variables["setting_date"])
    # Without `date_string`, Llama 3.1 writes a day in 2024.
    variables = {
        "date_string": today.strftime("%d %b %Y"),
        **variables,
        "strftime_now": lambda pattern: today.strftime(pattern),
    }
    try:
        return _generated(template, variables, most)
    except TemplateRefusal:
        if len(variables["messages"]) < 2:
            raise
    system, first, *others = variables["messages"]
    merged = first | {"content": f"{system['content']}\n\n{first['content']}"}
    return _generated(template, variables | {"messages": [merged, *others]}, most)


def _generated(template: Template, variables: dict[str, Any], most: int) -> str:
    try:
        return _joined(template.generate(variables), most)
    except TypeError:
        if variables["tools"] is not None:
            raise
    # A template that is only meant for tools loops over them without a check.
    return _joined(template.generate(variables | {"tools": []}), most)


def _before_continuation(text: str) -> str:
    before, marker, after = text.rpartition(_CONTINUE.strip())
    if not marker:
        raise TemplateRefusal("continue_final_message: the model's chat template does not write the last message")
    return before if after.startswith(" ") else before.rstrip()


def _joined(pieces: Iterable[str], most: int) -> str:
    text = ""
    for piece in pieces:
        text += piece
        if len(text) > most:
            raise ValueError(f"its result has more than {most:,} characters")
    return text


def main(cpu_s: float, memory_bytes: int, characters: int) -> None:
    sandbox.limit_memory(memory_bytes)
    for line in sys.stdin.buffer:
        with sandbox.cpu_time_limit(cpu_s, system_time=False):
            reply = render(**json.loads(line), most=characters)
        sys.stdout.buffer.write(json.dumps(reply).encode() + b"\n")
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main(float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
