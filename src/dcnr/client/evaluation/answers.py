"""Restricts the scored tokens of a chat example to its answers. Reasoning stays in the prompt."""

from __future__ import annotations

from dcnr.compute.inference.chat.output import OutputFormat, OutputParser, reasoning_markers
from dcnr.compute.inference.detokenizer import Tokenizer, decoded
from dcnr.model.recipe.chat import Example

_PROMPT_END_TOKENS = 32
"""Tokens at the end of a prompt that show whether it opens or closes reasoning, even with one token for each byte."""


def without_reasoning(example: Example, tokenizer: Tokenizer, template: str) -> Example:
    """Returns the example without a loss on reasoning. A base model would think where the example has an empty block or other thoughts,
    so scoring those would count a change of form as a gain."""
    mask = list(example.mask)
    for start, end in example.answers():
        prompt_end = decoded(tokenizer, example.tokens[max(0, start - _PROMPT_END_TOKENS) : start])
        if markers := reasoning_markers(template, prompt_end):
            parser = OutputParser(OutputFormat(reasoning=markers))
            text = tokenizer.stream()
            reasoned = False
            first = start  # The token with the first byte of the next character.
            for place in range(start, end):
                characters = text.push(example.tokens[place])
                if parser.push(characters).content:
                    mask[start:first] = [not reasoned] * (first - start)
                    break
                reasoned = reasoned or parser.reasoning
                if characters:
                    first = place + 1
    return Example(tokens=example.tokens, mask=tuple(mask))
