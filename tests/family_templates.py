"""Own chat templates in the forms of Qwen3.5, Gemma 4, SmolLM3 and Ministral 3. Most render an earlier answer unlike its prompt."""

QWEN3_5_SPECIAL = ("<|im_start|>", "<|im_end|>")
QWEN3_5_MARKERS = ("<think>", "</think>", "<tool_call>", "</tool_call>", "<tool_response>", "</tool_response>")
"""Added tokens that Qwen's tokenizer does not declare as special."""
GEMMA4_SPECIAL = ("<|turn>", "<turn|>", "<|think|>", "<|tool>", "<tool|>")
GEMMA4_MARKERS = ("<|channel>", "<channel|>", "<|tool_call>", "<tool_call|>", "<|tool_response>", "<tool_response|>", '<|"|>')  # fmt: skip
"""Added tokens that are special in Gemma 4's ``tokenizer.json``, but not in its GGUF files."""

_LAST_QUESTION = (
    "{% set last = namespace(question=-1) %}"
    "{% for m in messages %}{% if m.role == 'user' %}{% set last.question = loop.index0 %}{% endif %}{% endfor %}"
)
_TOOLS = "{% if tools %}{{ '<|im_start|>system\\n' }}{% for tool in tools %}{{ tool | tojson }}{% endfor %}{{ '<|im_end|>\\n' }}{% endif %}"
QWEN3_5 = (
    _LAST_QUESTION + _TOOLS + "{% for m in messages %}"
    "{{ raise_exception('the system message must be first') if m.role == 'system' and not loop.first }}"
    "{% if m.role == 'tool' %}{{ '<|im_start|>user\\n<tool_response>\\n' + m.content + '\\n</tool_response>' }}"
    "{% else %}{{ '<|im_start|>' + m.role + '\\n' }}"
    "{% if m.role == 'assistant' and loop.index0 > last.question %}"
    "{{ '<think>\\n' + (m.reasoning_content or '') | trim + '\\n</think>\\n\\n' }}{% endif %}{{ m.content | trim }}{% endif %}"
    "{% for call in m.tool_calls %}{{ '\\n' if not loop.first else '\\n\\n' if m.content }}"
    "{{ '<tool_call>\\n<function=' + call.function.name + '>\\n' }}{% for key, value in call.function.arguments | items %}"
    "{{ '<parameter=' + key + '>\\n' }}{{ value | tojson if value is iterable and value is not string else value }}"
    "{{ '\\n</parameter>\\n' }}{% endfor %}{{ '</function>\\n</tool_call>' }}{% endfor %}{{ '<|im_end|>\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|im_start|>assistant\\n<think>\\n' }}{{ '\\n</think>\\n\\n' if enable_thinking is false }}{% endif %}"
)
"""A chat template of Qwen3.5's form. The generation prompt opens a reasoning block, or has an empty one with ``enable_thinking=False``.
Answers before the last user message lose their reasoning."""

GEMMA4 = (
    """{% macro write(value) %}{% if value is string %}<|"|>{{ value }}<|"|>{% elif value is mapping %}"""
    "{{ '{' }}{% for key, inner in value | dictsort %}{{ ',' if not loop.first }}{{ key }}:{{ write(inner) }}{% endfor %}{{ '}' }}"
    "{% elif value is iterable %}[{% for inner in value %}{{ ',' if not loop.first }}{{ write(inner) }}{% endfor %}]"
    "{% else %}{{ value | tojson }}{% endif %}{% endmacro %}" + _LAST_QUESTION + "{% if enable_thinking or tools %}"
    "{{ '<|turn>system\\n' }}{{ '<|think|>\\n' if enable_thinking }}"
    "{% for tool in tools or [] %}<|tool>{{ write(tool.function) }}<tool|>{% endfor %}{{ '<turn|>\\n' }}{% endif %}"
    "{% for m in messages %}{% if m.role == 'tool' %}<|tool_response>{{ write(m.content) }}<tool_response|>"
    "{{ '<turn|>\\n' if not loop.last and loop.nextitem.role == 'user' }}{% else %}"
    "{% if loop.first or loop.previtem.role not in ('tool', 'assistant') or m.role == 'user' %}"
    "{{ '<|turn>' + m.role | replace('assistant', 'model') + '\\n' }}{% endif %}"
    "{% if m.reasoning_content and loop.index0 > last.question %}{{ '<|channel>thought\\n' + m.reasoning_content + '\\n<channel|>' }}{% endif %}"
    "{% for call in m.tool_calls %}<|tool_call>call:{{ call.function.name }}{{ write(call.function.arguments) }}<tool_call|>{% endfor %}"
    "{{ m.content | trim }}{% if m.tool_calls %}{{ '<|tool_response>' if loop.last }}"
    "{% elif m.role != 'assistant' or loop.last or loop.nextitem.role != 'assistant' %}{{ '<turn|>\\n' }}{% endif %}{% endif %}{% endfor %}"
    "{% if add_generation_prompt and messages[-1].role != 'tool' %}"
    "{{ '<|turn>model\\n' }}{{ '<|channel>thought\\n<channel|>' if not enable_thinking }}"
    "{% elif add_generation_prompt and enable_thinking %}{{ '<|channel>thought\\n' }}{% endif %}"
)
"""Thinking is off by default. Results stay within the model's turn, and an answer with calls ends with the marker of their results."""

GEMMA4_FIRST = (
    GEMMA4.replace(" or loop.nextitem.role != 'assistant'", " or true")
    .replace("{% if m.reasoning_content and", "{% set thinking_text = m.reasoning_content %}{% if thinking_text and m.tool_calls and")
)  # fmt: skip
"""The form of its first published templates: any text ends the turn, and only a message with calls has its reasoning."""

SMOLLM3 = (
    "{% set thinks = enable_thinking is not false and '/no_think' not in (messages[0].content if messages[0].role == 'system' else '') %}"
    "{% set opening = '<|im_start|>assistant\\n' + ('' if thinks else '<think>\\n\\n</think>\\n') %}"
    "{{ '<|im_start|>system\\n' + ('/think' if thinks else '/no_think') }}"
    "{% if xml_tools %}{% for tool in xml_tools %}{{ tool | string }}{% endfor %}"
    """{{ ' Call them so: <tool_call>\\n{"name": NAME, "arguments": OBJECT}\\n</tool_call>' }}{% endif %}{{ '<|im_end|>\\n' }}"""
    "{% for m in messages %}{{ opening if m.role == 'assistant' else '<|im_start|>' + m.role | replace('tool', 'user') + '\\n' }}"
    "{{ m.content.replace('/no_think', '') + '<|im_end|>\\n' }}{% endfor %}{{ opening if add_generation_prompt }}"
)
"""A chat template of SmolLM3's form, which reads tools as ``xml_tools``, and renders neither the calls nor the reasoning of a message."""

MINISTRAL3 = (
    "{{ bos_token }}{% if tools %}{{ tools | tojson }}{% endif %}{% for m in messages %}{% if m.role == 'assistant' %}"
    "{% for part in ([{'type': 'text', 'text': m.content}] if m.content is string else m.content) %}"
    "{{ '[THINK]' + part.thinking + '[/THINK]' if part['type'] == 'thinking' else part.text }}{% endfor %}"
    "{% for call in m.tool_calls %}[TOOL_CALLS]{{ call.function.name }}[ARGS]{{ call.function.arguments | tojson }}{% endfor %}"
    "{{ eos_token }}{% else %}[INST]{{ m.content }}[/INST]{% endif %}{% endfor %}"
)
"""A chat template of Ministral 3's form, which has no thinking switch, and reads an earlier answer's reasoning from its content."""
