"""The plain chat template for models that have none, and the warning about it."""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.base.platform.shell import command_line

PLAIN = (
    "{% for message in messages %}"
    "{% if message.role != 'system' %}{{ message.role | capitalize }}: {% endif %}{{ message.content }}{{ '\n\n' }}"
    "{% endfor %}"
    "{% if add_generation_prompt %}Assistant:{% endif %}"
)
"""The fallback template for base models, which have no chat template."""
PLAIN_STOPS = ("\nUser:",)
"""Stop strings for the fallback template: a base model would also write the user's next message."""


def no_template_warning(name: str, origin: Mapping[str, str | int]) -> str:
    """Returns the warning about a model that is served with the fallback template. For a GGUF model, it has the command that adds one."""
    warning = f"{name} has no chat template, so conversations are written as plain text with `User:`, which suits only a base model"
    if "gguf" not in origin:
        return warning
    place = ""
    if "ollama" in origin:
        source = str(origin["ollama"])
    elif "hub" in origin:
        source = f"{origin['hub']}:{origin.get('file')}"
    else:  # An origin does not have the folder.
        source, place = f"./{origin.get('file')}", " in the folder of the GGUF file"
    command = command_line("dcnr", "model", "import-gguf", source, "--chat-template", "TEMPLATE")
    return f"{warning}. To get a new release with the template of a file or another model, run `{command}`{place}"
