"""A model with a real chat template and fixed answers, which must match the grammar of their request."""

from dataclasses import dataclass, field, replace

from dcnr.compute.completions.ports import Prompt
from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.inference.chat.conversation import template_inputs
from dcnr.compute.inference.chat.tools import with_template_ids
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary, constraints_feature
from dcnr.errors import UsageError
from dcnr.model.requests import Ask, Sampling
from tests.gateway.serving import Model
from tests.tool_templates import HERMES


def call(name, arguments):
    return f'<tool_call>\n{{"name": "{name}", "arguments": {arguments}}}\n</tool_call>'


@dataclass(kw_only=True)
class Scripted(Model):
    script: list[str]
    """The answers in turn; the last is repeated."""
    chat_template: str = HERMES
    context: int = 4096
    piece_tokens: int = 5
    prompts: list[str] = field(default_factory=list)
    constraints: list = field(default_factory=list)

    async def conversation(self, messages, variables):
        messages = with_template_ids(messages, await self.call_format())
        variables = {"add_generation_prompt": True, **variables, "messages": messages}
        result = render(
            self.chat_template, template_inputs(self.chat_template, await self.call_format(), variables), 10**6
        )
        if "error" in result:
            raise UsageError(result["error"])
        self.prompts.append(result["text"])
        return Prompt(tokens=tuple(self.tokenizer.encode(result["text"])))

    def stream(self, params):
        constraint = params.constraint
        self.says = self.script[min(len(self.constraints), len(self.script) - 1)]
        self.constraints.append(constraint)
        if constraint and constraint.grammar:
            tokens, constraint = tuple(self.says.encode()), replace(constraint, feature=constraints_feature())
            ask = Ask(
                serving="",
                token="",
                prompt=tokens,
                given=len(tokens),
                max_tokens=0,
                sampling=Sampling(),
                stop=self.ends,
            )
            vocabulary = Vocabulary(self.tokenizer.token_bytes(self.tokenizer.vocab), self.tokenizer.special)
            mask = GrammarMatcher(
                Grammar(vocabulary, constraint.grammar), replace(ask, constraint=constraint)
            ).next_mask(0)
            assert mask[self.end >> 3] >> (self.end & 7) & 1
        return super().stream(params)
