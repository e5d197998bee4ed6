"""Who may get a dataset, or a session that trains on it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.community.trust.readers import Audience, Privacy

WITHDRAWN_TEXT = "holds a text that has been withdrawn, so no machine gets it. `dcnr train --data community` freezes a version without it"
"""The reason why a dataset is refused. It follows the dataset's name."""
WHO_READS = {
    Audience.MEMBERS: "only trusted machines and those of members may read its dataset or weights",
    Audience.TRUSTED: "the charter keeps the documents in its dataset or weights on trusted machines",
}
"""Why a session of each audience leaves machines out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The privacy of a dataset or a session."""

    privacy: Privacy
    withdrawn: bool = False
    """Whether the dataset holds a withdrawn text. Then no machine gets its examples, but the weights that were trained on them stay."""
    can_be_public: bool = False
    """Whether a producer's mark on the dataset is all that it takes to make this public."""


def why_left_out(machines: Sequence[str], standing: Standing) -> str:
    """Says why a session leaves out the machines with these names, and whether ``--public`` would add them."""
    text = f"it leaves out {', '.join(machines)}, because {WHO_READS[standing.privacy.audience]}"
    if not standing.can_be_public:
        return text
    return f"{text}. --public would add {'it' if len(machines) == 1 else 'them'}, and so would `dcnr data publish`"
