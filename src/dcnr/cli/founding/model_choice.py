"""The questions of ``dcnr init`` about the machine that runs the model, and about the model."""

from __future__ import annotations

import os
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

import psutil

from dcnr.base.platform.available_memory import available_bytes
from dcnr.base.platform.cores import physical_cores
from dcnr.cli.founding.questions import Interview, parse_cores, parse_memory
from dcnr.cli.planning import proposal
from dcnr.cli.planning.recommended import FOR_COMMUNITIES, unquantized
from dcnr.cli.show.output import duration, print_understood, size, warn
from dcnr.compute.formats import hub, read_definition
from dcnr.compute.formats.gguf.sources import GgufSource
from dcnr.compute.formats.small_files import read_licence
from dcnr.compute.formats.sources import locate, resolved
from dcnr.compute.formats.weight_files import stored_tensors
from dcnr.errors import DCNRError, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.memory_budget import memory_option
from dcnr.model.model import Model
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.pnode.process.kernel_speed import measure_gflops
from dcnr.runtime.process.state import state_folder

_HOME_MBIT_PER_S = 50
"""Download speed that is assumed for a home."""
_DISK_RESERVE_BYTES = 1 << 30
"""Disk space that a proposal leaves for the encoder, the index and the logs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Offer:
    """What is known of a model without its weights."""

    model: Model
    size_bytes: int
    licence: str
    on_hub: hub.OnHub | None


def choose_pnode(interview: Interview, compute: bool) -> Candidate:
    """Measures this machine if it will ``compute``, or else asks about the one that will. Options override the measurement."""
    if compute:
        memory, cores = size(psutil.virtual_memory().total), str(physical_cores())
        interview = Interview(answers=dict(interview.answers), yes=True)
    else:
        memory, cores = "8GiB", "4"
    total = interview.answer(
        "pnode_memory", "How much memory does your machine for the model have?", parse_memory, memory
    )
    count = interview.answer("pnode_cores", "How many processor cores does it have?", parse_cores, cores)
    if compute:
        gflops = measure_gflops(physical_cores()) * min(1, count / physical_cores())
    else:
        gflops = count * proposal.CORE_GFLOPS
    return proposal.pnode_of(proposal.offered_bytes(total), count, gflops)


def choose_model(interview: Interview, pnode: Candidate, compute: bool) -> str:
    """Proposes a model, and prints what the chosen one needs and how fast it will be. Returns its name or absolute path."""
    copies = 3 if compute else 2  # In the Hugging Face cache, in the store, and in the PNode's cache.
    free_bytes = shutil.disk_usage(state_folder()).free
    proposed = proposal.propose(pnode, (free_bytes - _DISK_RESERVE_BYTES) // copies)
    if "model" not in interview.answers:
        _explain_proposal(proposed, pnode, free_bytes)
    chosen = interview.answer("model", "Which model? Enter shows the proposed one.", _look_up, proposed)
    name = interview.answers["model"]
    if os.path.exists(os.path.expanduser(name)):
        name = interview.answers["model"] = os.path.abspath(os.path.expanduser(name))

    expected = proposal.forecast(chosen.model, pnode)
    download_bytes = hub.left_bytes(chosen.on_hub) if chosen.on_hub else 0
    disk_bytes = download_bytes + (copies - 1) * chosen.size_bytes
    transfer = duration(max(1, chosen.size_bytes * 8 / (_HOME_MBIT_PER_S * 1e6)))
    facts = {
        "model": name,
        "license": chosen.licence or "not known",
        "download": f"{size(download_bytes)} now. Each PNode fetches {size(chosen.size_bytes)}: {transfer} at {_HOME_MBIT_PER_S} Mbit/s",
        "disk": f"{size(disk_bytes)} on this machine, of {size(free_bytes)} free",
        "memory": f"{size(expected.memory_bytes)} on the PNode, which offers {size(pnode.memory_bytes)}",
    }
    if expected.tokens_per_s is not None:
        facts["expected wait"] = (
            f"about {max(1, expected.first_token_s):.0f} s until the model has chosen a quote, and its own words at "
            f"{expected.tokens_per_s:.0f} tokens/s (a prediction)"
        )
    training, week_warning = _week(chosen.model, pnode)
    warn("")
    print_understood(facts | training)
    if week_warning:
        warn(f"warning: {week_warning}")
    if expected.tokens_per_s is None:
        warn("warning: the model does not fit, so the model does not answer until further PNodes have joined")
    elif compute and expected.memory_bytes > available_bytes():
        warn(f"warning: only {size(available_bytes())} of memory are free now, so close other programs")
    if disk_bytes > free_bytes:
        warn("warning: the disk is too full for this model")
    if chosen.model.parameter_count < proposal.DOCUMENTS_PARAMETERS_LEAST:
        warn(
            "warning: this model is too small for documents: it does not improve the choice of quotes, and its own words are often wrong"
        )
    return name


def _explain_proposal(proposed: str, pnode: Candidate, free_disk_bytes: int) -> None:
    """Says why no larger model is proposed. Raises :class:`UsageError` if none is."""
    best = proposal.propose(pnode, sys.maxsize)
    if best != proposed:
        warn(f"warning: {best} would answer better, but only {size(free_disk_bytes)} of this disk are free")
    if not proposed:
        smallest = [*FOR_COMMUNITIES][-1]
        least_bytes = proposal.week_bytes(unquantized(FOR_COMMUNITIES[smallest]))
        raise UsageError(
            f"no recommended model can be served and trained in the {size(pnode.memory_bytes)} that this PNode would offer: "
            "choose a machine with more memory (--pnode-memory), or name a model. "
            f"The smallest is --model {smallest}, which needs {size(least_bytes)}"
        )
    if reason := proposal.why_not_larger(best, pnode):
        warn(f"note: {reason}")


def _week(model: Model, pnode: Candidate) -> tuple[dict[str, str], str]:
    """Returns the facts about a week's training and vote on this PNode, and a warning if they do not fit."""
    try:
        week_bytes, training_s = proposal.week_bytes(model), proposal.training_s(model, pnode)
    except DCNRError:
        return {}, "this model cannot be trained on the weights that serve it; `dcnr plan --lora` says what it needs"
    facts = {"with training": f"{size(week_bytes)} to answer, train and vote at once"}
    if training_s is not None:
        facts["training time"] = (
            f"about {duration(max(1, training_s))} for {proposal.WEEK_EXAMPLES} corrections with their excerpts (a prediction)"
        )
    if week_bytes <= pnode.memory_bytes:
        return facts, ""
    problem = "training does not fit" if training_s is None else "training and answers may have to take turns"
    return facts, f"{problem} on this PNode: it would need {memory_option(week_bytes)}, or a smaller model"


def _look_up(name: str) -> _Offer:
    """Reads the description of a model. Raises :class:`~dcnr.errors.DCNRError` if it is missing or not supported."""
    found = resolved(locate(name))
    if isinstance(found, GgufSource):
        from dcnr.compute.formats.gguf.importing import read_gguf

        gguf = read_gguf(found)
        return _Offer(model=gguf.model, size_bytes=gguf.size_bytes, licence=gguf.licence, on_hub=found.on_hub)
    if isinstance(found, Path):
        model = analyse(read_definition(found))
        return _Offer(model=model, size_bytes=stored_tensors(found)[1], licence=read_licence(found), on_hub=None)
    folder = hub.describe(found)
    licence = found.licence or read_licence(folder)
    return _Offer(model=analyse(read_definition(folder)), size_bytes=found.size_bytes, licence=licence, on_hub=found)
