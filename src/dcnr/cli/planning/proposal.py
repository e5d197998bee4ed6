"""The model that ``dcnr init`` proposes for a machine, and what a community can expect of it there."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from dcnr.base.limits import LIMITS
from dcnr.base.sizes import mb
from dcnr.cli.planning.inputs import PlannedData, planned_recipe
from dcnr.cli.planning.recommended import FOR_COMMUNITIES, unquantized
from dcnr.cli.planning.suggestions import fine_tuning_forecast, serving_forecast
from dcnr.client.train_options import TrainOptions
from dcnr.ids import PeerId
from dcnr.model.audit_memory import auditor_memory
from dcnr.model.inference_memory import memory
from dcnr.model.kv_cache_support import precision_for
from dcnr.model.lora import INT8, LoRA
from dcnr.model.memory_budget import Demand, Priority, needed_bytes
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.shared_base import adapter_bytes
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.protocol.session.demands import replica_demand, training_demand

CORE_GFLOPS: Final = 60.0
"""Speed that is assumed for a core of a machine that cannot be measured: that of a laptop with AVX2."""
DOCUMENTS_PARAMETERS_LEAST: Final = 1_000_000_000
"""Size below which a model is called too small for documents."""
_RESERVED_BYTES: Final = 3 << 30
"""Memory that a machine keeps for its system and its user's programs, unless that is more than half."""
_PROMPT_TOKENS: Final = 500
"""Tokens that are prefilled for a question with its excerpts, including the gate's."""
_FIRST_TOKEN_MOST_S: Final = 30.0
"""Time to the first token above which a smaller model is preferred."""
_BFLOAT16_BYTES: Final = 2
WEEK_EXAMPLES: Final = 100
"""Number of corrections for which the time of a week's training is predicted."""
_LONGEST_EXAMPLE_TOKENS: Final = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Forecast:
    """Predictions for one replica of a model on one machine."""

    memory_bytes: int
    first_token_s: float
    """Time until the model has chosen a quote."""
    tokens_per_s: float | None
    """Decode speed; ``None`` = the model does not fit."""


def offered_bytes(total_bytes: int) -> int:
    """Returns the memory that the founder's machine offers as a PNode."""
    return max(total_bytes - _RESERVED_BYTES, total_bytes // 2)


def pnode_of(memory_bytes: int, cores: int, gflops: float) -> Candidate:
    return Candidate(peer=PeerId("founder"), numeric_class="", gflops=gflops, threads=cores, memory_bytes=memory_bytes)


def forecast(model: Model, pnode: Candidate) -> Forecast:
    serving = serving_forecast(model, [pnode])
    prefill_flops = 2 * model.active_parameter_count * _PROMPT_TOKENS
    return Forecast(
        memory_bytes=serving["memory_bytes"],
        first_token_s=prefill_flops / (pnode.gflops * 1e9),
        tokens_per_s=serving["tokens_per_s"],
    )


def week_bytes(model: Model) -> int:
    """The memory in which one PNode serves ``current`` and a vote's candidate, audits both, and trains the next adapter, all at once.

    The replicas audit other PNodes' responses, and the updater their gradients. A response that exceeds the replicas' context needs a
    streaming auditor, which gets the training's headroom. Raises :class:`~dcnr.errors.DCNRError` if the model cannot be trained on the
    weights that serve it.
    """
    options = TrainOptions("", "", lora=LoRA(base_precision=INT8))
    recipe = planned_recipe(options, PlannedData(size=_examples(model, _LONGEST_EXAMPLE_TOKENS)))
    trained = rewritten(model, (*TRAINING, *recipe.rewrites))
    own_bytes = adapter_bytes(replace(trained, unmerged=True))
    served, precision = rewritten(model, SERVING), precision_for(model)
    needs = memory(served, precision, LIMITS)
    current = replica_demand("current", needs, own_bytes, model.id, LIMITS)
    candidate = Demand(name="candidate", priority=Priority.REQUESTED, least_bytes=own_bytes)
    streaming = auditor_memory(served, precision, LIMITS, mapped=True)
    auditor_bytes = streaming.fixed + streaming.least + own_bytes
    auditor = Demand(name="auditor", priority=Priority.CURRENT_AUDITOR, least_bytes=auditor_bytes, in_headroom=True)
    training = training_demand(trained, recipe, model.id, LIMITS, data_parallel=True)
    return needed_bytes([current, candidate, auditor, training])


def training_s(model: Model, pnode: Candidate) -> float | None:
    """Predicts the training on :data:`WEEK_EXAMPLES` corrections with their excerpts; ``None`` = it does not fit."""
    hours = fine_tuning_forecast(model, [pnode], _examples(model, _PROMPT_TOKENS))["hours"]
    return None if hours is None else 3600 * hours


def _examples(model: Model, tokens: int) -> DataSize:
    return DataSize(
        train=WEEK_EXAMPLES, validation=0, mean_tokens=min(tokens, declared_length(model.definition)), chat=False
    )


def propose(pnode: Candidate, download_most_bytes: int) -> str:
    """Returns the name of the best model with which the whole week fits and that answers soon; '' = none fits. Slowness alone never
    leads to one that is too small for documents."""
    *capable, last_resort = FOR_COMMUNITIES
    proposed = ""
    for name in capable:
        model = unquantized(FOR_COMMUNITIES[name])
        if model.parameter_count * _BFLOAT16_BYTES <= download_most_bytes and week_bytes(model) <= pnode.memory_bytes:
            proposed = name
            if forecast(model, pnode).first_token_s <= _FIRST_TOKEN_MOST_S:
                break
    if not proposed and week_bytes(unquantized(FOR_COMMUNITIES[last_resort])) <= pnode.memory_bytes:
        return last_resort
    return proposed


def why_not_larger(name: str, pnode: Candidate) -> str:
    """Why the next larger model than the proposed one was passed over; '' = there is none."""
    names = list(FOR_COMMUNITIES)
    if name == names[0]:
        return ""
    larger = names[names.index(name) - 1]
    model = unquantized(FOR_COMMUNITIES[larger])
    if (size_bytes := week_bytes(model)) > pnode.memory_bytes:
        return f"{larger} needs {mb(size_bytes)} to answer, train and vote at once, and this PNode offers {mb(pnode.memory_bytes)}"
    return f"with {larger}, an answer would only begin after about {forecast(model, pnode).first_token_s:.0f} s"
