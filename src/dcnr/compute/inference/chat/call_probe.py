"""Recognizes the tool call format of a chat template by how it renders a probe call."""

from __future__ import annotations

from dcnr.compute.inference.chat.tools import CALL_FORMATS, CALL_ID, CallFormat, template_call, template_tool

_ID = "probe0001"
_PARAMETERS = {
    "type": "object",
    "properties": {"text": {"type": "string", "description": "Any text."}},
    "required": ["text"],
}
_CALL = template_call(_ID, "dcnr_probe", {"text": "probed"})
_TOOLS = [template_tool("dcnr_probe", "A probe.", _PARAMETERS)]
_QUESTION = {"role": "user", "content": "Call the tool."}
_ANSWER = {"role": "assistant", "content": "", "tool_calls": [_CALL]}
PROBES = (
    {"messages": [_QUESTION], "tools": _TOOLS, "add_generation_prompt": True},
    {"messages": [_QUESTION, _ANSWER], "tools": _TOOLS, "add_generation_prompt": False},
)
"""The template variables of the two renderings that :func:`recognized` compares: before the probe call, and with it."""


def recognized(prompt: str, answered: str) -> CallFormat | None:
    """The call format in the renderings of :data:`PROBES` ('' = the template refused); ``None`` = it is none of the supported ones."""
    prompt = _compact(prompt)
    answered = _compact(answered).replace(f',"id":"{_ID}"', "").replace(CALL_ID + _ID, "")
    for one in CALL_FORMATS:
        call = _compact(one.written([_CALL["function"]]))
        if "probed" not in answered:  # The template renders no calls, but it may tell the model how to write them.
            found = bool(one.begin) and call.partition('"dcnr_probe')[0] in prompt
        else:  # A call without a marker is the whole response.
            found = call in answered if one.begin else answered.startswith(prompt + call)
        if found:
            return one
    return None


def _compact(text: str) -> str:
    return "".join(text.split())
