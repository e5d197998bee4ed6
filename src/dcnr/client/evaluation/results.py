"""The arguments and results of :meth:`dcnr.client.connect.AsyncClient.evaluate`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from dcnr.client.ports import DataSource, Progress
from dcnr.errors import UsageError
from dcnr.model.recipe.columns import Wanted


@dataclass(frozen=True, slots=True, kw_only=True)
class EvalOptions:
    """``data``: files with chat examples or plain text, or a list of dicts (see :meth:`add_data`, also for ``columns``), which each model
    reads with its own tokenizer and chat template; ``community``, whose held-out examples are read in the same way; or a stored dataset,
    of which the validation split is used. ``context``: tokens per row of a text, by default as in training; longer chat examples are left out.
    ``max_examples``: only the first ones; 0 = all. ``max_pnodes``: 0 = all PNodes with memory for a model. ``precision``: the weight format
    in which it is loaded. ``samples``: number of chat examples for which answers are generated too.
    ``on_progress`` is called with what is being done, the examples that are done, and all examples (0 = not known)."""

    models: str | Sequence[str] = field(kw_only=False)
    data: DataSource = field(kw_only=False)
    columns: Wanted | None = None
    context: int = 0
    max_examples: int = 0
    max_pnodes: int = 0
    samples: int = 0
    on_progress: Progress | None = None
    precision: str = "float32"

    def __post_init__(self) -> None:
        for name in ("context", "max_examples", "max_pnodes", "samples"):
            if type(value := getattr(self, name)) is not int or value < 0:
                raise UsageError(f"{name}: found {value!r}, expected an integer of at least 0", argument=name)


@dataclass(frozen=True, slots=True, kw_only=True)
class EvalSample:
    """A model's greedy answer to the first question of a chat example."""

    question: str
    expected: str
    answer: str
    complete: bool
    """Whether the answer ended by itself, and not at the length limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EvalResult:
    """The scores of one model. An example is a conversation, or a row of a plain text."""

    name: str
    """The model's name as it was given."""
    release: str
    """Id of the release; '' for a session."""
    session: str
    step: int
    """The step of the session's checkpoint; 0 for a release."""
    loss: float
    """Mean cross entropy in nats over ``tokens``, as in training."""
    perplexity: float
    exact_match: float | None
    """Share of the examples of which greedy decoding gives every answer token for token, with its end token; ``None`` for plain text."""
    examples: int
    """Number of examples that were scored."""
    tokens: int
    """Number of tokens that count in the loss: those of the answers, or all of a plain text."""
    too_long: int
    """Number of examples that were left out because they exceed the model's context length."""
    unanswered: int
    """Number of conversations that were left out because they have no answer."""
    pnodes: dict[str, int]
    """Number of examples that each PNode has scored, by its id. A model that is split counts for the PNode of its first stage."""
    untrusted: int = 0
    """Number of examples that untrusted PNodes have scored. It is always 0, and stays for programs that read it."""
    samples: tuple[EvalSample, ...] = ()
    bits_per_byte: float = 0.0
    """The summed loss in bits, divided by the UTF-8 bytes of the scored text. Unlike ``loss``, it is comparable between tokenizers."""
