"""Prints evaluations: the table of ``dcnr eval``, and what a fine-tuning session has learned."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import count
from typing import TYPE_CHECKING, Any

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.base.platform.shell import quote
from dcnr.cli.show.output import print_fields, print_json, print_table, say, warn
from dcnr.community.people.submissions import DATASET
from dcnr.errors import DCNRError
from dcnr.model.recipe.dataset import Manifest
from dcnr.protocol.session.record import NAME_CHARACTERS, Record
from dcnr.protocol.session.release import CURRENT, release_in

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run
    from dcnr.client.evaluation.results import EvalResult

_VERSION_CHARACTERS = 8
"""Room in the name of a release for a suffix such as ``-v2``."""
SAMPLES = 3
SUMMARY_TOKENS = 2048
"""Approximate number of held-out tokens with which base and result are compared after training: seconds for a small model."""
SUMMARY_PNODES = 2
"""Most PNodes that load a model for that comparison. Loading would take others longer than their share of the work."""
VOTE_EXAMPLES = 50
"""Most held-out examples on which a candidate is compared with ``current``: minutes on a laptop, also with passages."""
SHOWN_CHARACTERS = 240


def print_results(results: Sequence[EvalResult]) -> None:
    """Prints one row for each model, and warns of examples that were left out or not verified."""
    print_table(
        ("model", "loss", "perplexity", "exact match", "examples", "tokens", "too long", "pnodes", "bits per byte"),
        (
            (
                f"{one.name.partition('@')[0]}@{one.step}" if one.session else one.name,
                f"{one.loss:.4f}",
                f"{one.perplexity:,.2f}" if one.perplexity < 1e9 else f"{one.perplexity:.2e}",
                _exact(one),
                f"{one.examples:,}",
                f"{one.tokens:,}",
                f"{one.too_long:,}",
                len(one.pnodes),
                f"{one.bits_per_byte:.4f}",
            )
            for one in results
        ),
    )
    if unanswered := results[0].unanswered:
        warn(f"conversations that were left out because they have no answer: {unanswered:,}")
    if len({one.examples for one in results}) > 1:
        warn("the models were scored on different examples, so their figures are not directly comparable")
    elif len({one.tokens for one in results}) > 1:
        warn("the models have different tokens, so compare their bits per byte (lower is better), not their losses")


def _exact(result: EvalResult) -> str:
    share = result.exact_match
    return "-" if share is None else f"{share:.1%} ({round(share * result.examples):,})"


def print_samples(results: Mapping[str, EvalResult]) -> None:
    """Prints each question with the expected answer, and the answer of each model under its label."""
    from dcnr.documents.grounding.prompt import question_of  # Its word lists would slow down every command.

    blocks: dict[object, dict[str, str]] = {}
    # Different chat templates may change the text of the same question, as by joining it with the system prompt.
    in_step = len({(result.examples, result.too_long) for result in results.values()}) == 1
    for label, result in results.items():
        for number, sample in enumerate(result.samples):
            question = question_of(sample.question).strip()
            asked = f"... {question[-SHOWN_CHARACTERS:]}" if len(question) > SHOWN_CHARACTERS else question
            fields = {"prompt:": asked, "expected:": _short(sample.expected)}
            block = blocks.setdefault(number if in_step else (question, sample.expected), fields)
            block[f"{label}:"] = _short(sample.answer, sample.complete)
    for block in blocks.values():
        say("")
        print_fields(block)


def _short(text: str, complete: bool = True) -> str:
    return text if complete and len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]} ..."


def compare_with_current(net: Client, run: Run, json: bool) -> None:
    """Shows ``current`` and a session's result on the community's held-out examples, in the precision in which people will vote on them."""
    if not Record.from_bytes(run.info().record).rows_validation:
        warn("no comparison with the current model: the dataset has no held-out examples")
        return
    with progress_bar(in_bytes=False) as progress:
        limits: Any = {"max_examples": VOTE_EXAMPLES, "max_pnodes": SUMMARY_PNODES, "samples": SAMPLES}
        current, candidate = net.evaluate([CURRENT, run.id[:12]], DATASET, precision="", on_progress=progress, **limits)
    if json:
        print_json({"current": asdict(current), "candidate": asdict(candidate)})
        return
    say("\nboth models on the held-out examples; the one with fewer bits per byte predicts the answers better:")
    print_results([current, replace(candidate, name="candidate", session="")])
    print_samples({"current": current, "candidate": candidate})
    say("")


def free_release_name(net: Client, session: str) -> str:
    """Returns the first of the names SESSION-v1, SESSION-v2 and so on that no release has."""
    taken = {known.release.name for known in net.releases()}
    stem = session[: NAME_CHARACTERS - _VERSION_CHARACTERS]
    names = (f"{stem}-v{number}" for number in count(1))
    return next(name for name in names if name not in taken)


def show_learned(net: Client, run: Run, network: str | None) -> None:
    """Compares a finished session with the language model that it began with, and names the next commands. It shows nothing for other
    sessions, and never fails: the training has succeeded."""
    try:
        info = run.info()
        record = Record.from_bytes(info.record)
        if info.state != "finished" or not record.tokenizer or not (base := release_in(record.init)):
            return
        name = info.name or run.id[:12]
        release = free_release_name(net, name)
        unique = sum(other.name == info.name for other in net.sessions()) == 1
    except (DCNRError, KeyboardInterrupt):
        return
    voters = False
    with suppress(DCNRError):  # Only producers and governors may list people.
        voters = any(not one.unconfirmed for one in net.people()) and net.named_release(CURRENT) is not None
    where = f" --network {quote(network)}" if network else ""
    try:
        _compare(net, base, run.id, record)
    except (DCNRError, OSError, KeyboardInterrupt) as error:
        warn(f"no comparison with the base: {'interrupted' if isinstance(error, KeyboardInterrupt) else error}")
    say("")
    source = f"{quote(name) if unique else run.id[:12]} --name {quote(release)}{where}"
    say(f"next: dcnr {'vote open' if voters else 'model promote'} {source}")
    say(f"      dcnr {'vote show' if voters else 'chat'}{where}")


def _compare(net: Client, base: str, session: str, record: Record) -> None:
    if not record.rows_validation:
        warn("no comparison with the base: the dataset has no held-out examples")
        return
    manifest = Manifest.from_bytes(net.dataset(record.dataset)[1])
    length = record.context if manifest.chat is None else manifest.chat.tokens // manifest.train.count
    with progress_bar(in_bytes=False) as progress:
        before, after = net.evaluate(
            [net.release(base).release.name, session[:12]],
            record.dataset,
            context=record.context if manifest.chat is None else 0,
            max_examples=max(SUMMARY_TOKENS // length, 1 if manifest.chat is None else SAMPLES),
            max_pnodes=SUMMARY_PNODES,
            samples=SAMPLES,
            precision=record.recipe.base_precision or "float32",  # PNodes that train in int8 may have no room for more.
            on_progress=progress,
        )
    say("")
    examples = f"{after.examples:,} of {record.rows_validation:,} held-out examples"
    say(f"validation loss {before.loss:.4f} before, {after.loss:.4f} after ({examples})")
    if after.exact_match is not None:
        say(f"exact match {_exact(before)} before, {_exact(after)} after")
    print_samples({"base": before, "result": after})
