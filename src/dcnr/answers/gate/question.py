"""The gate: one greedy token, Yes or No, by which a model says whether the excerpts answer a question.

The threshold is a logit bias instead of a comparison of logprobs, so the decision is a token, which receipts and audits cover.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from dcnr.answers.ports import TextModel
from dcnr.completions.messages import ChatInput
from dcnr.completions.reasoning import reasoning_after
from dcnr.completions.request import CompletionParams
from dcnr.inference_types import LOGIT_BIAS_MOST, Constraint, Sampling

GREEDY = Sampling(temperature=0.0)
THRESHOLD_MOST = LOGIT_BIAS_MOST / 2
"""Largest magnitude of a threshold. The rest of the bias lifts Yes and No above all other tokens."""


@dataclass(frozen=True, slots=True)
class GateQuestion:
    """The gate's prompt, and the first tokens of both replies."""

    prompt: tuple[int, ...]
    yes: int
    no: int

    def completion(self, threshold: float) -> CompletionParams:
        """The completion that is Yes if log p(Yes) - log p(No) exceeds ``threshold``, and No otherwise."""
        biases = {self.yes: LOGIT_BIAS_MOST - max(threshold, 0.0), self.no: LOGIT_BIAS_MOST + min(threshold, 0.0)}
        constraint = Constraint(logit_bias=tuple(sorted(biases.items())))
        return CompletionParams(prompt=self.prompt, max_tokens=1, sampling=GREEDY, seed=None, constraint=constraint)


async def gate_question(model: TextModel, chat: ChatInput) -> GateQuestion | None:
    """Tokenizes a conversation that ends with the gate's question; ``None`` = the model cannot reply to it with one token."""
    prompt = await replace(chat, variables={**chat.variables, "enable_thinking": False}).prompt(model)
    yes, no = [await model.tokenizer.tokenize(reply, begins=False) for reply in ("Yes", "No")]
    markers = reasoning_after(model, prompt)
    # In the system message, SmolLM3's command overrides the switch.
    reasons = markers is not None and (not markers[0] or "/think" in chat.messages[0]["content"])
    if reasons or len(prompt.tokens) >= model.context or not yes or not no or yes[0] == no[0]:
        return None
    return GateQuestion(prompt.tokens, yes[0], no[0])
