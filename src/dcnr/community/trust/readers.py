"""Who may read which data in a community. Every way on which data leaves a server or a PNode asks :func:`may_read`.

Reading is separate from trust, which says whether a machine's results are believed: a member's machine may read what its owner may,
although its results need audits. What is derived from data, such as activations, gradients, weights and evidence, is as private as the data.
"""

from __future__ import annotations

from dcnr.base.privacy import Audience as Audience
from dcnr.base.privacy import Privacy as Privacy
from dcnr.base.privacy import Reader as Reader
from dcnr.community.trust.charter import Charter

GUEST = Reader()
TRUSTED = Reader(trusted=True)
"""The standing of a trusted PNode, and of every machine in a network without a community."""

PUBLIC_DATA = Privacy(audience=Audience.PUBLIC)
"""The privacy of public models, and of the datasets that a producer has marked as public."""
COMMUNITY_DATA = Privacy(audience=Audience.MEMBERS)
"""The privacy of submissions, of all other datasets, and of the weights that were trained on them."""
TRUSTED_DATA = Privacy(audience=Audience.TRUSTED)
"""The privacy of ballots, and of the prompts of no person."""


def documents_privacy(charter: Charter) -> Privacy:
    """Returns the privacy of a community's documents and of the corrections that it serves."""
    return TRUSTED_DATA if charter.trusted_documents else COMMUNITY_DATA


def charter_audience(charter: Charter) -> Audience:
    """Returns the machines that may read everybody's questions. Only the charter of an open community can widen those."""
    return charter.questions if charter.open else Audience.TRUSTED


def questions_privacy(charter: Charter, person: str, opened: bool) -> Privacy:
    """Returns the privacy of a person's questions. ``opened``: she has opened them to the machines of members."""
    audience = charter_audience(charter)
    return Privacy(audience=Audience.MEMBERS if opened and audience is Audience.TRUSTED else audience, person=person)


def may_read(reader: Reader, privacy: Privacy) -> bool:
    """Whether a machine may receive some data, or anything that is derived from it."""
    if reader.trusted or privacy.audience is Audience.PUBLIC:
        return True
    if not reader.person:
        return False
    return privacy.audience is Audience.MEMBERS or reader.person == privacy.person


def strictest(first: Privacy, second: Privacy) -> Privacy:
    """Returns the privacy of what is derived from both: exactly the machines that may read both may read it."""
    order = list(Audience)
    narrow, wide = sorted((first, second), key=lambda privacy: order.index(privacy.audience))
    owner = Reader(person=narrow.person or wide.person)
    keeps_owner = may_read(owner, narrow) and may_read(owner, wide)
    return Privacy(audience=narrow.audience, person=owner.person if keeps_owner else "")
