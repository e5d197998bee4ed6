"""Which PNodes may read the requests that clients have announced for a model."""

from __future__ import annotations

from collections.abc import Iterable

from dcnr.base.name_lists import fewer
from dcnr.community.membership.callers import BECOME_A_MEMBERS
from dcnr.community.trust.readers import TRUSTED_DATA, Audience, Privacy, Reader, may_read, questions_privacy
from dcnr.errors import Refused
from dcnr.ids import PeerId
from dcnr.orchestrator.community.rules import believes_client, reads
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.replica_placement import UNREADABLE_WEIGHTS
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.protocol import messages as m

_OF_A_MEMBER = "a member's, which only gets her own questions, those that people have opened, and prompts with `--audience members`"
_OF_A_GUEST = "a guest's, which gets no questions of people, and only prompts with `--audience public`"


def check_asker(reader: Reader | None, source: ModelSource) -> None:
    """Raises :class:`Refused` if a caller may not read a model's weights. Its outputs are derived from them."""
    if reader is not None and not may_read(reader, source.privacy):
        raise Refused(
            f"these weights come from the community's data, which this machine may not read. {BECOME_A_MEMBERS}",
            reason_code="guest_machine",
        )


def announced(effects: Effects, message: m.FollowReplicas) -> list[Privacy]:
    """The privacies of a subscriber's requests. Only the community's gateways ask for other people than their machine's owner."""
    privacies = list(message.privacies or [TRUSTED_DATA])
    if not believes_client(effects, message.reporter):
        privacies = [Privacy(audience=privacy.audience) for privacy in privacies]
    if message.reader is not None and (owner := message.reader.person):
        privacies += [Privacy(audience=privacy.audience, person=owner) for privacy in privacies]
    return privacies


def distinct(effects: Effects, privacies: Iterable[Privacy]) -> list[Privacy]:
    """The privacies that differ in the connected PNodes that may read them, the strictest first."""
    owners = {node.person for node in effects.nodes.values() if node.usable}
    kinds = set()
    for privacy in privacies:
        is_own = privacy.audience is Audience.TRUSTED and privacy.person in owners
        kinds.add(privacy if is_own else Privacy(audience=privacy.audience))
    return sorted(kinds, key=lambda privacy: (list(Audience).index(privacy.audience), privacy.person))


def left_out(effects: Effects, privacy: Privacy) -> dict[PeerId, str]:
    """The PNodes that may not read requests of this privacy, each with the reason."""
    return {
        peer: f"{'a member' if node.person else 'a guest'}'s machine, which may not read the request"
        for peer, node in effects.nodes.items()
        if not reads(effects, node, privacy)
    }


def who_is_left_out(effects: Effects, weights: Privacy) -> tuple[str, ...]:
    """Tells which connected PNodes do not get all requests for a model with weights of this privacy, and why."""
    if effects.community is None:
        return ()
    questions, groups = questions_privacy(effects.community.charter, "", opened=False), dict[str, list[str]]()
    for peer, node in sorted(effects.nodes.items()):
        if not node.usable:
            continue
        if not reads(effects, node, weights):
            groups.setdefault(f"{UNREADABLE_WEIGHTS}, and so left out", []).append(peer[:12])
        elif not reads(effects, node, questions):
            groups.setdefault(_OF_A_MEMBER if node.person else _OF_A_GUEST, []).append(peer[:12])
    return tuple(f"{', '.join(fewer(peers))}: {why}" for why, peers in groups.items())
