"""Small chat templates with tools, one in the form of each supported call format."""

from functools import cache

from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.inference.chat.call_probe import PROBES, recognized
from dcnr.compute.inference.chat.conversation import template_inputs

_TURN = "{{ '<|im_start|>' + m.role + '\\n' + m.content }}"
HERMES = (
    "{% if tools %}{{ '<|im_start|>system\\n' }}{% for tool in tools %}{{ tool | tojson }}{% endfor %}{{ '<|im_end|>\\n' }}{% endif %}"
    "{% for m in messages %}{{ '<|im_start|>' + m.role + '\\n' }}"
    "{% if m.reasoning_content %}{{ '<think>\\n' + m.reasoning_content + '\\n</think>\\n\\n' }}{% endif %}{{ m.content }}"
    "{% for call in m.tool_calls %}{{ '\\n' if m.content or not loop.first }}"
    """{{ '<tool_call>\\n{"name": "' + call.function.name + '", "arguments": ' + call.function.arguments | tojson + '}\\n</tool_call>' }}"""
    "{% endfor %}{{ '<|im_end|>\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|im_start|>assistant\\n' }}"
    "{% if enable_thinking is false %}{{ '<think>\\n\\n</think>\\n\\n' }}{% endif %}{% endif %}"
)


def _with_calls(calls):
    return (
        "{% if tools is not none %}{{ tools | tojson }}{% endif %}"
        f"{{% for m in messages %}}{_TURN}{{% if 'tool_calls' in m %}}{calls}{{% endif %}}{{{{ m.tool_call_id }}}}{{{{ '<|im_end|>\\n' }}}}"
        "{% endfor %}{% if add_generation_prompt %}{{ '<|im_start|>assistant\\n' }}{% endif %}"
    )


LLAMA = _with_calls(
    "{% set call = m.tool_calls[0].function %}"
    """{{ '{"name": "' + call.name + '", "parameters": ' + call.arguments | tojson + '}' }}"""
)
MISTRAL_LIST = _with_calls(
    "[TOOL_CALLS][{% for call in m.tool_calls %}{{ raise_exception('9 characters') if call.id | length != 9 }}"
    "{{ ', ' if not loop.first }}{{ call.function | tojson }}{% endfor %}]"
)
MISTRAL_ARGS = _with_calls(
    "{% for call in m.tool_calls %}[TOOL_CALLS]{{ call.function.name }}[ARGS]{{ call.function.arguments | tojson }}{% endfor %}"
)
TEMPLATES = {
    "hermes": HERMES,
    "llama": LLAMA,
    "mistral list": MISTRAL_LIST,
    "mistral args": MISTRAL_ARGS,
    "mistral list with ids": MISTRAL_LIST.replace("call.function |", "dict(call.function, id=call.id) |"),
    "mistral args with ids": MISTRAL_ARGS.replace("[ARGS]", "[CALL_ID]{{ call.id }}[ARGS]"),
    # Like Hermes 3: it needs tools, spells out "parameters", writes a call in pieces, and drops the text beside calls.
    "hermes 3": (
        """{% for tool in tools %}{{ tool.function.name }} has "parameters": {{ tool.function.parameters | tojson }}{% endfor %}"""
        "{% for m in messages %}{{ '<|im_start|>' + m.role }}{% for call in m.tool_calls %}{{ '\\n<tool_call>\\n' }}{{ '{' }}"
        """"name": "{{ call.function.name }}", "arguments": {{ call.function.arguments | tojson }}{{ '}\\n</tool_call>' }}"""
        "{% else %}{{ '\\n' + m.content }}{% endfor %}{{ '<|im_end|>\\n' }}{% endfor %}"
        "{% if add_generation_prompt %}{{ '<|im_start|>assistant\\n' }}{% endif %}"
    ),
}


@cache
def call_format(template):
    """The result of the probe, without a sandbox process."""
    return recognized(
        *(render(template, template_inputs(template, None, probe), 10**6).get("text", "") for probe in PROBES)
    )


WEATHER = {
    "type": "object",
    "properties": {"city": {"$ref": "#/$defs/City"}, "days": {"type": "integer", "minimum": 1, "maximum": 9}},
    "required": ["city", "days"],
    "additionalProperties": False,
    "$defs": {"City": {"enum": ["Oslo", "Köln"]}},
}
TOOLS = [
    {"type": "function", "function": {"name": "weather", "description": "A forecast.", "parameters": WEATHER}},
    {"type": "function", "function": {"name": "clock"}},
]
