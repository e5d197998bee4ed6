"""Rebuilds the errors of other processes, and gives a reason code to those that arrive with only a text.

Code branches on ``reason_code``, never on the text of an error. :func:`code_of` is the one fallback. It serves older peers, which send
no code, and the messages, frames and files that have no field for one.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import contains
from typing import Any

from dcnr import errors

LEFT_OUT = "may not read the request"
"""Part of the reason why a model has no replica, if that names PNodes that are left out for the privacy of its requests."""
AUDITED_MEMBERS = "a trusted PNode could audit the machines of members"
"""Part of that reason if a wider audience would give the requests a replica."""
_TEXTS: tuple[tuple[str, Callable[[str, str], bool], str], ...] = (
    ("message_too_long", str.startswith, "This model's maximum context length is"),
    ("no_orchestrator", str.startswith, "no orchestrator answers"),
    ("worker_hung", str.startswith, "the worker process hung"),
    ("member_lost", str.startswith, "a member of its group is lost"),
    ("no_kernels", str.startswith, "the native kernels cannot train on int8 weights"),
    (
        "stage_refused",
        str.startswith,
        "the previous pipeline stage has sent data that is invalid, or not what it has signed",
    ),
    ("stage_unusable", str.startswith, "a pipeline stage has got data that it cannot use"),
    ("members_left_out", contains, AUDITED_MEMBERS),
    ("left_out", contains, LEFT_OUT),
    ("no_torch", contains, "it needs torch, which is not installed on this PNode"),
    ("surplus_link", str.endswith, "it has links to enough others"),
    ("audit_preempted", str.endswith, "other work needs the auditor"),
    ("no_gpu", str.endswith, "finds no such device"),
    ("not_serving", contains, "this PNode does not serve this model, or not yet"),
    ("other_version", contains, "is not an orchestrator of this version"),
    ("token_expired", contains, "data token has expired"),
    ("disk_limit", contains, "its disk limit"),
    ("unknown_type", contains, "unknown type"),
    ("gpu_unsuited", contains, "per microbatch"),
    ("gpu_unsuited", contains, "only in float32"),
    ("name_refused", str.startswith, "name: "),
    ("excluded", contains, "its producers and governors can admit it again"),
    ("excluded", contains, "or was excluded with the invite by which it joined"),
)
"""A code, and how its texts are recognized. The first row that matches applies. Released versions send and match these words, so they
never change."""
INTERNAL_CODES = frozenset(code for code, _, _ in _TEXTS) - {"message_too_long"}
"""The codes that only DCNR's own branches read. The gateway does not send them, and its pages have no text for them."""


def code_of(text: str) -> str:
    """The reason code of an error that has arrived without one; '' = no branch depends on this text."""
    for code, matches, words in _TEXTS:
        if matches(text, words):
            return code
    return ""


class WithReasonCode:
    """Base of the messages and events that report a failure in a text ``reason``, and have no field for its code."""

    __slots__ = ()

    @property
    def reason_code(self: Any) -> str:
        return code_of(self.reason)


def make_error(kind: str, reason: str, reason_code: str = "") -> errors.DCNRError:
    """Rebuilds the exception that another process has sent as class name, text and code. An unknown class becomes ``Refused``."""
    error_type = getattr(errors, kind, None)
    if not (isinstance(error_type, type) and issubclass(error_type, errors.DCNRError)):
        error_type = errors.Refused
    if issubclass(error_type, errors.InvalidNetwork):
        return error_type(reason.split("\n"))
    error = error_type(reason)
    error.reason_code = reason_code or code_of(reason)
    return error
