"""Puts the provenance of a release into words, for its page, ``dcnr model show`` and its model card."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from dcnr.base.name_lists import fewer
from dcnr.community.people.votes import describe
from dcnr.protocol.messages.releases import UncheckedSteps


def describe_unchecked(unchecked: Sequence[UncheckedSteps]) -> str:
    """Says which steps of some weights are unchecked, and what helps."""
    parts = fewer([f"steps {steps.first:,} to {steps.last:,} of session {steps.session[:12]}" for steps in unchecked])
    text = f"no trusted PNode has checked what untrusted ones computed in {', '.join(parts)}"
    commands = dict.fromkeys(f"`dcnr session verify {steps.session[:12]}`" for steps in unchecked)
    if not all(steps.manifest for steps in unchecked):
        return (
            f"{text}. One of them was caught with a wrong result later: use a newer checkpoint of that session. "
            f"If the session has computed the same weights again, {' and '.join(commands)} clears them"
        )
    otherwise = (
        "If that is impossible (several numeric classes, or a deleted session), train again with a trusted PNode"
    )
    return f"{text}. Recompute them with {' and '.join(commands)}. {otherwise}"


def contributions(provenance: Mapping[str, Any], quote: Callable[[str], str] = str) -> dict[str, str]:
    """Returns by label who has contributed to a release, and how it was checked. ``provenance``: the reply to
    :class:`~dcnr.protocol.messages.people.GetProvenance`. ``quote`` is applied to every name that a user has chosen."""

    def credits(field: str, one: str, several: str) -> str:
        named, others = provenance[field]["named"], provenance[field]["others"]
        unnamed = f"{others:,} unnamed {one if others == 1 else several}" if others else ""
        return " and ".join(filter(None, (", ".join(map(quote, named)), unnamed)))

    facts = {}
    if "machines" in provenance:
        version, audits = provenance["dataset_version"], provenance["audits"]
        losses = ", ".join(f"{loss:.4f} at step {step:,}" for step, loss in provenance["validation_losses"])
        dataset = ""
        if version:
            dataset = f"community-v{version}, handle {provenance['dataset'][:12]}"
        elif provenance["dataset"]:
            dataset = f"handle {provenance['dataset'][:12]}"
        if audits is None:
            audited = "not recorded" if provenance["community"] else "none without a community"
        else:
            audited = (
                f"{audits['audited_steps']:,} of {audits['steps']:,} steps that machines took were checked by other machines; "
                f"machines caught with wrong results: {audits['quarantines']}"
            )
        facts = {
            "Dataset version": dataset,
            "Examples by": credits("authors", "person", "people"),
            "Reviewed by": credits("reviewers", "person", "people"),
            "Machines": credits("machines", "machine", "machines"),
            "Machines lent by": credits("volunteers", "person", "people"),
            "Audits": audited,
            "Validation loss": losses or "not measured",
        }
    if unchecked := provenance.get("unchecked"):
        facts["Unchecked"] = describe_unchecked([UncheckedSteps(**steps) for steps in unchecked])
    if (vote := provenance.get("vote")) is not None:
        facts["Vote"] = f"number {vote['vote']}, {describe(vote)}"
    return {label: text for label, text in facts.items() if text}
