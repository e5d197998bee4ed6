"""Describes the decisions that were set aside (:mod:`dcnr.community.people.set_aside`) for the governor who accepts them."""

from __future__ import annotations

import re
from collections.abc import Mapping

from dcnr.community.people.log import Entry
from dcnr.community.people.submissions import Submissions
from dcnr.community.trust.operators import read_certificate
from dcnr.orchestrator.community.operators import parse_certificate
from dcnr.protocol.session.release import Release

_ID_CHARACTERS = 12
_KEY = re.compile(r"([0-9a-f]{12}|[0-9a-f]{32}|[0-9a-f]{40})(\.json|[./][0-9]{1,20})?")
"""Matches the store key of an invite, its slot or a member, without the prefix."""
_ERASURE = {"": "takes back the request for erasure", "requested": "asks for erasure"}
_SENTENCES = {
    ("directory", "add"): "{person} is added or confirmed",
    ("directory", "join"): "{person} joins by the link {link}",
    ("directory", "unconfirm"): "the confirmation of {person} is taken back",
    ("directory", "renew"): "{person} gets a new key",
    ("directory", "remove"): "{person} is removed",
    ("directory", "tie"): "the machines of the invite {invite} are proposed to {person}",
    ("directory", "lend"): "notice: {person} got a command to lend a computer. If it is unused, she needs a new one",
    ("directory", "machine"): "the machine {machine:.12} is {state}, for {person}",
    ("directory", "questions"): "{person} changes which machines may read her questions",
    ("directory", "consent"): "{person} changes the consent to be named",
    ("directory", "organizer"): "{person} {appointment} an organizer",
    ("directory", "erasure"): "{person} {erasure}",
    ("directory", "link"): "the join link {link} admits {uses} people",
    ("directory", "revoke"): "the join link {link} is revoked{with_people}",
    ("submissions", "review"): "{person} {verdict} {submission}",
    ("submissions", "private"): "{submission} is rejected for private information",
    ("submissions", "undo"): "{person} takes back the review of {submission}",
    ("submissions", "remove"): "a producer removes {submission}",
    ("submissions", "reopen"): "a producer reopens {submission}",
    ("submissions", "details"): "a producer changes the date or other details of {submission}",
    ("submissions", "restore"): "a producer brings {submission} back from the history",
    ("submissions", "retire"): "a producer moves {submission} into the history",
    ("submissions", "encoder"): "a producer changes the encoder",
    ("votes", "open"): "a vote on {candidate} opens, for {voters} people",
    ("votes", "ballot"): "{person} casts a ballot on {candidate}",
    ("votes", "close"): "the vote on {candidate} is closed",
    ("releases", "add"): "the release {release} is added",
    ("releases", "promote"): "{release} is promoted",
    ("releases", "rollback"): "{release} is rolled back",
    ("releases", "delete"): "{release} is deleted",
    ("sessions", "keep"): (
        "notice: the sender has newer checkpoints of the session {name}, in {folder}. Train again, and delete them"
    ),
    ("datasets", "add"): (
        "notice: the dataset {dataset:.12} was added. If it is missing, add it again; the sender keeps its rows"
    ),
    ("datasets", "delete"): (
        "notice: the dataset {dataset:.12} was deleted. Repeat that with `dcnr data delete {dataset:.12}`"
    ),
}


def describe(decision: Entry, people: Mapping[str, str], submissions: Submissions, releases: Mapping[str, str]) -> str:
    """Returns one sentence about a decision. ``people`` and ``releases``: names by id. Raises built-in errors and
    :class:`~dcnr.errors.DCNRError` for a malformed decision."""
    match decision["log"]:
        case "excluded" | "certificates" | "members" | "invites":
            return _about_machines(decision)
    person = str(decision.get("ballot", decision).get("person", ""))
    submission = submissions.by_id.get(submissions.queued.get(decision.get("id", "")) or decision.get("id", ""))
    words = {
        "person": people.get(person) or decision.get("name") or f"the unknown person {person}",
        "submission": f"submission {submission.number}" if submission else "a withdrawn or unknown submission",
        "verdict": "approves" if decision.get("approve") else "rejects",
        "appointment": "becomes" if decision.get("organizer") else "is no longer",
        "erasure": _ERASURE.get(decision.get("stage", ""), "is erased, which `dcnr people erase` must then complete"),
        "voters": len(decision.get("electorate", ())),
        "with_people": "".join(f", and {people.get(id, id)} is removed" for id in decision.get("people", ())),
    }
    for field in ("release", "candidate"):
        if field in decision:
            words[field] = releases.get(decision[field]) or decision[field][:_ID_CHARACTERS]
    if (decision["log"], decision["do"]) == ("releases", "add"):
        words["release"] = Release.from_bytes(decision["description"].encode()).name
    return _SENTENCES[decision["log"], decision["do"]].format_map(decision | words)


def _about_machines(decision: Entry) -> str:
    match decision:
        case {"log": "excluded", "invite": str(invite), "peer": str(peer), "undo": bool()} if invite:
            return f"the invite {invite} is revoked" + (", with its machines" if peer == "*" else "")
        case {"log": "excluded", "invite": "", "peer": str(peer), "undo": bool(undo)}:
            return f"the machine {peer[:_ID_CHARACTERS]} is {'admitted again' if undo else 'excluded'}"
        case {"log": "certificates"}:
            certificate = read_certificate(parse_certificate(decision).body)
            change = "trusts" if certificate.until_unix_s else "no longer trusts"
            return f"an operator {change} {certificate.subject[:_ID_CHARACTERS]}"
        case {"log": "members", "name": str(name), "text": str()} if _KEY.fullmatch(name):
            return f"the machine {name[:_ID_CHARACTERS]} joins"
        case {"log": "invites", "name": str(name), "text": str(text)} if _KEY.fullmatch(name):
            invite, is_slot, _ = name.removesuffix(".json").partition("/")
            return f"the invite {invite} is " + (
                f"used by the machine {text[:_ID_CHARACTERS]}" if is_slot else "created"
            )
    raise ValueError("it is no decision about machines")
