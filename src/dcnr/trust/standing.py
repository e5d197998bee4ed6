"""Who may get a dataset, or a session that trains on it."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.trust.readers import Privacy

WITHDRAWN_TEXT = "holds a text that has been withdrawn, so no machine gets it. `dcnr train --data community` freezes a version without it"
"""The reason why a dataset is refused. It follows the dataset's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The privacy of a dataset or a session."""

    privacy: Privacy
    withdrawn: bool = False
    """Whether the dataset holds a withdrawn text. Then no machine gets its examples, but the weights that were trained on them stay."""
    can_be_public: bool = False
    """Whether a producer's mark on the dataset is all that it takes to make this public."""
