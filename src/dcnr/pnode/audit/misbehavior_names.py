"""Names and descriptions of the deliberate misbehaviors. It imports nothing of the PNode, because the command line's help lists them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

NAN, NOISE, WITHHELD, MISLABELLED, BOASTING, TIMED = "nan", "noise", "withheld", "mislabelled", "boasting", "timed"
RESPONSES, ABORTING, STAGE, FRAMING = "responses", "aborting", "stage", "framing"
INFERENCE_KINDS = RESPONSES, ABORTING, STAGE, FRAMING
"""The misbehaviors in inference. As ``KIND:N``, each affects only every N-th response."""

TEXTS: Mapping[str, str] = {
    "zero": "sends zeros in place of activations and gradients",
    NAN: "sends NaN in place of activations and gradients",
    "scaled": "sends activations and gradients that are 5 % too large",
    "flipped": "gives gradients the wrong sign, also those of its own weights",
    NOISE: "adds noise to what it sends, in 1 % of the microbatches",
    "frozen": "never changes its weights",
    "copied": "sends what it has received, or its last result if the shape differs",
    "stale": "sends the results of the microbatch before",
    "corrupt": "stores other weights than it uses",
    WITHHELD: "does not return the states and tensors that it keeps for others",
    MISLABELLED: "gives the states that it uploads wrong hashes, so that they are refused",
    BOASTING: "announces ten times its speed and memory",
    TIMED: "does the same as `scaled`, but not in the two steps after a peer snapshot or checkpoint, and not while other PNodes are idle and "
    "could audit it",
    "colluding": "adds the same noise as all others of this kind, and so confirms their results when it audits them",
    RESPONSES: "replaces the tokens of its responses to inference requests with others, and signs those",
    ABORTING: "does the same as `responses`, and breaks off each of them before its last token",
    STAGE: "as a pipeline stage of a served model, changes the activations or tokens that it sends, and signs those",
    FRAMING: "does the same as `stage`, but signs the right ones, so that the next stage's output would seem wrong",
}
"""Description of each misbehavior, by its name in `dcnr pnode --misbehave`. docs/guides/fault-injection.md has the same texts."""


def response_periods(kinds: Iterable[str]) -> dict[str, int]:
    """Returns the misbehaviors in inference among ``kinds``, each with the number of responses of which it affects one."""
    parts = (kind.partition(":") for kind in kinds)
    return {name: int(period or 1) for name, _, period in parts if name in INFERENCE_KINDS}


def is_due(periods: Mapping[str, int], kind: str, response: int) -> bool:
    """Whether a misbehavior affects the response with this number, counted from 1."""
    return kind in periods and response % periods[kind] == 0
