"""Reason codes for the failures that peers of 0.6.0 report with only a text, where the absent code would do harm."""

from __future__ import annotations

import re
from typing import Any

BEGINNINGS = {
    # The orchestrator would take the PNode for the updater of another session.
    "TicketAnswer": {"its disk limit of ": "disk_limit"},
    # The stage that has got invalid data would be the only suspect.
    "ServingState": {
        "the previous pipeline stage has sent data that is invalid, or not what it has signed: ": "stage_refused",
        "a pipeline stage has got data that it cannot use: ": "stage_unusable",
    },
    # The failures would count against the step, until the session fails.
    "GroupPiece": {
        "a member of its group is lost: ": "member_lost",
        "the native kernels cannot train on int8 weights: ": "no_kernels",
    },
    # No snapshot would be stored whose upload outlasts a token.
    "ObjectProgress": {"data token has expired": "token_expired"},
}
"""Per message, the code of each beginning of its text. No text of these messages begins with a name that a user has chosen."""
EXCLUSION = re.compile(r"peer \w+ was excluded from community |this machine is not a member of the community, or was ")
"""Matches a refused call of an excluded machine, which would otherwise keep the community's data."""


def received_code(proto: Any, text: str) -> str:
    """The reason code of a protobuf message that reports a failure with this text."""
    codes = (code for words, code in BEGINNINGS[proto.DESCRIPTOR.name].items() if text.startswith(words))
    return proto.reason_code or next(codes, "")
