"""The tokens and loss masks of chat examples are those of ``transformers``, for a chat template in the form of each supported family."""

import re
from dataclasses import replace
from itertools import groupby
from pathlib import Path

import pytest
from tokenizers import Regex
from tokenizers.pre_tokenizers import ByteLevel, Sequence, Split

from dcnr.compute.formats import read_pretrained
from dcnr.errors import InvalidData
from tests.chats import examples_of, prepared, release_with
from tests.compute.formats.text_folders import CASES, byte_level, write

pytestmark = [
    pytest.mark.trial,
    pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning"),
]


def each(user, answer, *, before="", after="", first="", last="", system=None):
    """A template of Jinja expressions for each role. ``answer`` is the trained part, between ``before`` and ``after``."""
    return (
        f"{first}{{% for m in messages %}}{{% if m.role == 'assistant' %}}{before}"
        f"{{% generation %}}{{{{ {answer} }}}}{{% endgeneration %}}{after}"
        f"{{% elif m.role == 'system' %}}{{{{ {system or user} }}}}{{% else %}}{{{{ {user} }}}}{{% endif %}}{{% endfor %}}{last}"
    )


def prompting(text):
    return f"{{% if add_generation_prompt %}}{text}{{% endif %}}"


def chatml(default_system="", answer="m.content"):
    begin = "{{ '<|im_start|>assistant\\n' }}"
    first = f"{{% if messages[0].role != 'system' %}}{{{{ '<|im_start|>system\\n{default_system}<|im_end|>\\n' }}}}{{% endif %}}"
    user = "'<|im_start|>' + m.role + '\\n' + m.content + '<|im_end|>\\n'"
    first = first if default_system else ""
    return each(user, f"{answer} + '<|im_end|>'", before=begin, after="{{ '\\n' }}", first=first, last=prompting(begin))


BOS = "{{ bos_token }}"
SYSTEM = "{% set system = messages[0].content if messages[0].role == 'system' else '' %}"
FIRST_USER = "(system + '\\n\\n' if system and loop.index0 == 1 else '')"
REFUSAL = "raise_exception('System role not supported')"
HEADER = "{{ '<|start_header_id|>assistant<|end_header_id|>\\n\\n' }}"
MODEL = "{{ '<start_of_turn>model\\n' }}"
GEMMA = {
    "answer": "m.content | trim + '<end_of_turn>'",
    "before": MODEL,
    "after": "{{ '\\n' }}",
    "last": prompting(MODEL),
}
RESPONSE = "{{ '### Response\\n' }}"
FAMILIES = {
    "gpt2": each("m.content + eos_token", "m.content + eos_token"),
    "llama2": each(
        "bos_token + '[INST] ' + ('<<SYS>>\\n' + system + '\\n<</SYS>>\\n\\n' if system and loop.index0 == 1 else '') + m.content + ' [/INST]'",
        "' ' + m.content.strip() + ' ' + eos_token", first=SYSTEM, system="''",
    ),
    "llama3": each(
        "'<|start_header_id|>user<|end_header_id|>\\n\\n' + m.content | trim + '<|eot_id|>'", "m.content | trim + '<|eot_id|>'",
        before=HEADER, last=prompting(HEADER), system="''",
        first=BOS + SYSTEM + "{{ '<|start_header_id|>system<|end_header_id|>\\n\\nYear: ' + strftime_now('%Y') + '\\n\\n' + system + '<|eot_id|>' }}",
    ),
    "smollm2": chatml("You are a helpful assistant"),
    "mistral": each(
        f"' [INST] ' + {FIRST_USER} + m.content + ' [/INST]'", "' ' + m.content + eos_token", first=BOS + SYSTEM, system="''"
    ),
    # The system message is part of the last question, and is missing if an answer follows that.
    "ministral": each(
        "'[INST]' + (system + '\\n\\n' if system and loop.last else '') + m.content + '[/INST]'", "m.content + eos_token",
        first=BOS + SYSTEM, system="''",
    ),
    "qwen2": chatml("You are Qwen."),
    # Only the last answer has a block for reasoning.
    "qwen3": chatml(answer="('<think>\\n\\n</think>\\n\\n' if loop.last else '') + m.content"),
    "starcoder2": each(
        "'### Instruction\\n' + m.content + '\\n\\n'", "m.content + eos_token", before=RESPONSE, after="{{ '\\n\\n' }}",
        first=BOS + "{{ 'You write code.\\n\\n' }}", last=RESPONSE, system=REFUSAL,
    ),
    "gemma": each("'<start_of_turn>user\\n' + m.content | trim + '<end_of_turn>\\n'", first=BOS, system=REFUSAL, **GEMMA),
    "gemma3": each(
        f"'<start_of_turn>user\\n' + {FIRST_USER} + m.content | trim + '<end_of_turn>\\n'", first=BOS + SYSTEM, system="''", **GEMMA
    ),
}  # fmt: skip
LLAMA3 = replace(CASES["llama3"], tokenizer=byte_level())
# Unlike that of GPT-2, this pattern keeps the newlines after a header together, whatever follows them.
WORDS = r"[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+"
LLAMA3.tokenizer.pre_tokenizer = Sequence(
    [Split(Regex(WORDS), "isolated"), ByteLevel(add_prefix_space=False, use_regex=False)]
)
MINISTRAL = replace(
    LLAMA3, model_type="ministral", special=("<s>", "</s>", "[INST]", "[/INST]"), ends=("</s>",), bos="<s>",
    settings={"tokenizer_class": "PreTrainedTokenizerFast", "bos_token": "<s>", "eos_token": "</s>"},
)  # fmt: skip
TURNS = [
    {"role": role, "content": content}
    for pair in (("The  12 ships?\n", "Yes, the harbour"), ("Grüße 公园", "1. more\n\n2. ships"), ("hello", "12"))
    for role, content in zip(("user", "assistant"), pair, strict=True)
]
WITH_SYSTEM = [{"role": "system", "content": "Be brief."}, *TURNS]


def masked(tokenizer, template, messages):
    """The tokens of ``transformers`` up to the last one that it trains on, and its mask."""
    found = tokenizer.apply_chat_template(messages, chat_template=template, return_assistant_tokens_mask=True)
    mask = tuple(map(bool, found["assistant_masks"]))
    end = len(mask) - mask[::-1].index(True)
    return tuple(found["input_ids"][:end]), mask[:end]


def compare(tokenizer, marked, pretrained, messages, *, joined=True):
    release = release_with(pretrained.chat_template, pretrained.generation)
    examples = examples_of(prepared([messages], tokenizer_data=pretrained.tokenizer, release=release))
    if joined:
        assert [(one.tokens, one.mask) for one in examples] == [masked(tokenizer, marked, messages)]
    else:
        assert len(examples) == 3
    answers = [(one.tokens[:start], one.tokens[start:end]) for one in examples for start, end in one.answers()]
    places = [place for place, message in enumerate(messages) if message["role"] == "assistant"]
    for (prompt, answer), place in zip(answers, places, strict=True):
        assert list(prompt) == tokenizer.apply_chat_template(messages[:place], add_generation_prompt=True)["input_ids"]
        tokens, mask = masked(tokenizer, marked, messages[: place + 1])
        assert answer == tokens[-len(list(next(groupby(reversed(mask)))[1])) :]


@pytest.mark.parametrize("family", FAMILIES)
def test_tokens_and_loss_masks_are_those_of_transformers(family, transformers, tmp_path):
    marked = FAMILIES[family]
    case = replace(
        (CASES | {"llama3": LLAMA3, "ministral": MINISTRAL})[family],
        template=re.sub("{% (end)?generation %}", "", marked),
    )
    folder = write(transformers, case, tmp_path / family, random=True)
    tokenizer, pretrained = transformers.AutoTokenizer.from_pretrained(folder), read_pretrained(folder)
    compare(tokenizer, marked, pretrained, TURNS, joined=family != "qwen3")
    if REFUSAL not in marked:
        compare(tokenizer, marked, pretrained, WITH_SYSTEM, joined=family not in ("qwen3", "ministral"))
        return
    with pytest.raises(InvalidData, match=r"line 1: .*System role not supported.*into the first question"):
        compare(tokenizer, marked, pretrained, WITH_SYSTEM)


def test_the_published_tokenizer_and_template_of_smollm2(transformers):
    from huggingface_hub import try_to_load_from_cache

    name = "HuggingFaceTB/SmolLM2-135M-Instruct"
    if not isinstance(weights := try_to_load_from_cache(name, "model.safetensors"), str):
        pytest.skip(f"not downloaded: hf download {name}")
    folder = Path(weights).parent
    tokenizer, pretrained = transformers.AutoTokenizer.from_pretrained(folder), read_pretrained(folder)
    marked = chatml("You are a helpful AI assistant named SmolLM, trained by Hugging Face")
    for messages in (TURNS, WITH_SYSTEM):
        compare(tokenizer, marked, pretrained, messages)
