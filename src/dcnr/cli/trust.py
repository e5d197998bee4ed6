"""``dcnr trust``: certify PNodes as trusted, and check the evidence of wrong results."""

from __future__ import annotations

import shutil
import string
import sys
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli import pnode_argument
from dcnr.cli.connection import open_client
from dcnr.cli.identity import open_identity, own_key
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import EXIT_FAILURE, agrees, duration, moment, print_json, print_table, say, warn
from dcnr.community.trust.expiry import VALID_DAYS
from dcnr.errors import CorruptObject, DCNRError, ProtocolError, Refused, UnknownName, UsageError

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.community.trust.evidence import VerifiedEvidence
    from dcnr.protocol.messages import CertificateInfo, NodeInfo

app = typer.Typer(help="Certify trusted PNodes, and check evidence of wrong results.", no_args_is_help=True)

DAYS_MOST = 36500.0
DAY_S = 86400.0
_PREFIX_LEAST = 4
"""Minimum length of an id prefix; shorter ones are probably typos."""

SubjectArgument = Annotated[
    str,
    typer.Argument(
        metavar="SUBJECT",
        help=f"{pnode_argument.HELP}; or id of an invite, for all that joined by it.",
    ),
]


class Operator:
    """The user in the role of a community's operator, who signs certificates. Raises :class:`Refused` if the charter does not name them."""

    def __init__(self, net: Client) -> None:
        from dcnr.community.trust.operators import check_operator
        from dcnr.runtime.home.charter_files import read_draft

        charters = read_draft(net.charters()).charters
        self._net = net
        self._community = charters.community
        self._signer = open_identity()
        self.key = self._signer.key.hex()
        check_operator(self.key, charters.current.operators)

    def certify(self, subject: str, days: float) -> int:
        """Certifies a PNode or an invite for ``days``, or revokes the certificate with 0. Returns the Unix time at which it expires."""
        from dcnr.community.membership.identity import sign
        from dcnr.community.trust.operators import CERTIFICATE, OperatorCertificate

        known = self._net.certificates()
        own = (one.serial for one in known.certificates if (one.operator, one.subject) == (self.key, subject))
        certificate = OperatorCertificate(
            community=self._community,
            subject=subject,
            serial=1 + max(own, default=0),
            # The clock of this machine may be wrong.
            until_unix_s=round(known.unix_s + days * DAY_S) if days else 0,
        )
        self._net.certify(sign(self._signer, CERTIFICATE, certificate.to_bytes()))
        return certificate.until_unix_s


def is_operator(net: Client) -> bool:
    """Whether the user is an operator, and so can certify PNodes."""
    try:
        return bool(own_key() and Operator(net).key)
    except DCNRError:
        return False


@app.command("issue")
def issue(
    subject: SubjectArgument,
    days: Annotated[
        float, typer.Option(min=0.001, max=DAYS_MOST, help="Days for which the certificate is valid.")
    ] = VALID_DAYS,
    network: NetworkOption = None,
) -> None:
    """Certify a PNode with your key, so that the community trusts it. Repeat this before the certificate expires.

    The charter must name you as an operator.
    """
    with open_client(network) as net:
        operator = Operator(net)
        nodes = net.nodes()
        subject_id = find_subject(subject, nodes)
        if not subject_id.startswith(subject):
            _confirm_named(next(info for info in nodes if info.descriptor.peer == subject_id))
        until_unix_s = operator.certify(subject_id, days)
        node = _node(subject_id, net.nodes())
    say(f"{_name(subject_id, node)} trusted until {moment(until_unix_s)}")
    if node is not None and node.quarantine:
        warn(f"It stays in quarantine for {duration(node.quarantine_s)}: {node.quarantine}")


def _confirm_named(info: NodeInfo) -> None:
    """Asks whether the PNode that has a name is the one that was meant, which may be switched off. Raises :class:`Refused`."""
    claim = f"PNode {pnode_argument.identified(info)} has that name, but any machine can take any name"
    if not sys.stdin.isatty():
        raise Refused(f"{claim}. If it is the right one:  dcnr trust issue {info.descriptor.peer[:12]}")
    if not agrees(f"{claim}. Is it the right one?"):
        raise Refused("nothing was certified")


@app.command("revoke")
def revoke(subject: SubjectArgument, network: NetworkOption = None) -> None:
    """Revoke your certificate for a PNode or an invite. The machines stay members of the community."""
    with open_client(network) as net:
        operator = Operator(net)
        nodes = net.nodes()
        subject_id = find_subject(subject, nodes)
        others = _operators_of(subject_id, nodes, net.certificates().certificates)
        if operator.key not in others:
            _refuse(subject_id, others)
        operator.certify(subject_id, 0)
        others = _operators_of(subject_id, net.nodes(), net.certificates().certificates)
        say(f"{_name(subject_id, _node(subject_id, nodes))} not trusted by you any more")
        tell_mirrored(net, "community")
    for other in others:
        warn(f"Operator {other} still certifies this.")


@app.command("list")
def list_all(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the operators' certificates and when they expire."""
    from dcnr.community.membership.names import names_by_id

    with open_client(network) as net:
        known, names = net.certificates(), names_by_id(net.nodes())
        mine = not known.certificates and is_operator(net)
    certificates = sorted(known.certificates, key=lambda info: (not info.valid, info.until_unix_s, info.subject))
    if json:
        for info in certificates:
            print_json(
                {
                    "subject": info.subject,
                    "name": names.get(info.subject),
                    "kind": _kind(info.subject),
                    "operator": info.operator,
                    "until_unix_s": info.until_unix_s,
                    "valid": info.valid,
                }
            )
        return
    if not certificates:
        warn("No operator has certified a PNode yet." + (" `dcnr trust issue PNODE` does it." if mine else ""))
        return
    me = own_key()
    print_table(
        ("subject", "name", "kind", "operator", "trusted"),
        (
            (
                info.subject[:12],
                names.get(info.subject, "-"),
                _kind(info.subject),
                f"{info.operator[:12]}{' (you)' if info.operator == me else ''}",
                _state(info, known.unix_s),
            )
            for info in certificates
        ),
    )


def find_subject(text: str, nodes: Sequence[NodeInfo]) -> str:
    """Resolves a PNode's name or id prefix to its id, or accepts the full id of a PNode or invite. Raises
    :class:`UnknownName`."""
    from dcnr.community.membership.identity import is_peer_id
    from dcnr.orchestrator.community.admissions import is_invite_id

    text = pnode_argument.named_id(text, nodes)
    matches = [info.descriptor.peer for info in nodes if info.descriptor.peer.startswith(text)]
    if len(matches) == 1 and len(text) >= _PREFIX_LEAST:
        return matches[0]
    if not matches and (is_peer_id(text) or is_invite_id(text)):
        return text  # A PNode may be away, and the orchestrator knows the invites.
    problem = {0: "no PNode begins with it", 1: "it is too short"}.get(
        len(matches), f"{len(matches)} PNodes begin with it"
    )
    raise UnknownName(
        f"expected the id of a PNode (at least {_PREFIX_LEAST} characters) or its name, as `dcnr nodes` shows them, "
        f"or the id of an invite, found {text!r}: {problem}"
    )


def _kind(subject: str) -> str:
    from dcnr.orchestrator.community.admissions import is_invite_id

    return "invite" if is_invite_id(subject) else "pnode"


def _node(subject: str, nodes: Iterable[NodeInfo]) -> NodeInfo | None:
    return next((node for node in nodes if node.descriptor.peer == subject), None)


def _name(subject: str, node: NodeInfo | None = None) -> str:
    """Returns the subject and verb of a message about a PNode or an invite, such as "PNode 1a2b is"."""
    if _kind(subject) == "invite":
        return f"machines that joined by invite {subject} are"
    return f"PNode {subject[:12] if node is None else pnode_argument.identified(node)} is"


def _state(info: CertificateInfo, now_unix_s: float) -> str:
    if not info.until_unix_s:
        return "revoked"
    if info.valid:
        return f"until {moment(info.until_unix_s)}"
    if info.until_unix_s <= now_unix_s:
        return f"ended {moment(info.until_unix_s)}"
    return "no: the charter does not name this operator"


def _operators_of(subject: str, nodes: Iterable[NodeInfo], certificates: Iterable[CertificateInfo]) -> list[str]:
    """Returns the keys of the operators who certify ``subject``, directly or through a PNode's invite."""
    operators = [one.operator for one in certificates if one.subject == subject and one.valid]
    operators += [info.operator for info in nodes if info.descriptor.peer == subject and info.operator]
    return sorted(set(operators))


def _refuse(subject: str, operators: list[str]) -> None:
    """Raises the error for an operator who has no certificate to revoke for ``subject``."""
    if not operators:
        raise UsageError(f"{_name(subject)} not trusted: there is nothing to revoke (`dcnr trust list`)")
    raise Refused(
        f"{_name(subject)} trusted because of operator {operators[0]}, who alone can revoke that. A governor can remove the operator: "
        f"`dcnr charter propose --remove-operator {operators[0]}`"
    )


@app.command("check")
def check(
    evidence: Annotated[
        str,
        typer.Argument(
            metavar="EVIDENCE",
            help="A file, or an id or its beginning, as shown by `dcnr nodes`; or a file of `dcnr nodes --credit --export`.",
        ),
    ],
    save: Annotated[
        Path | None,
        typer.Option(
            "--save", metavar="FILE", help="Also write the evidence to a file, which anybody can check offline."
        ),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Check the evidence of a wrong result by recomputing it. The step or response is compared with what the PNode has signed.

    The exit code is 0 if the result is proven to be wrong. For exported credit, all signatures are checked and the credit is recomputed.
    """
    from dcnr.cli.show.credit import read_export
    from dcnr.cli.verification.evidence import WRONG, judge
    from dcnr.cli.verification.evidence_file import open_evidence

    with tempfile.TemporaryDirectory(prefix="dcnr-evidence-", ignore_cleanup_errors=True) as folder:
        path = Path(evidence)
        if not path.is_file():
            if set(evidence) - set(string.hexdigits):
                raise UnknownName(
                    f"expected a file, or the id of evidence as `dcnr nodes` shows it, found {evidence!r}"
                )
            path = Path(folder) / "evidence"
            with open_client(network, name=evidence) as net, path.open("wb") as download:
                net.write_evidence(evidence, download)
        with path.open("rb") as file:  # Evidence begins with a JSON array, and may not fit into memory.
            exported = None if file.read(1) == b"[" else read_export(path.read_bytes())
        if exported is not None:
            _check_credit(exported, json=json)
            return
        try:
            opened, objects = open_evidence(path)
        except (ProtocolError, CorruptObject) as error:
            raise type(error)(f"{evidence} proves nothing: {error}") from error
        if save is not None:
            with suppress(shutil.SameFileError):
                shutil.copyfile(path, save)
            warn(f"wrote {save}")
        result = judge(opened.evidence, complete=bool(objects), path=path)
    if json:
        print_json(_facts(opened) | result)
    else:
        for line in _result_lines(opened, result):
            say(line)
    if result["result"] != WRONG:
        raise typer.Exit(EXIT_FAILURE)


def _check_credit(exported: Any, *, json: bool) -> None:
    from dcnr.cli.show.credit import check_export, print_credits

    credit = check_export(exported)
    if json:
        print_json(asdict(credit))
        return
    say(
        f"All {credit.entries} entries are signed by orchestrators of community {credit.community[:12]}. This credit follows from them:"
    )
    print_credits(credit.credits, {})


def _facts(opened: VerifiedEvidence) -> dict[str, Any]:
    from dcnr.community.trust.responses import WrongResponse

    evidence = opened.evidence
    subject: dict[str, Any]
    if isinstance(evidence, WrongResponse):
        subject = {"pnode": evidence.accused, "answer": evidence.answer.id}
    else:
        subject = {"pnode": evidence.claim.peer, "session": evidence.claim.session, "step": evidence.claim.step}
    auditors = [other.peer for other in evidence.others]
    return {"evidence": opened.id, **subject, "auditors": auditors, "collected_by": opened.collector}


def _result_lines(opened: VerifiedEvidence, result: dict[str, Any]) -> list[str]:
    from dcnr.community.trust.evidence import Evidence
    from dcnr.community.trust.responses import WrongResponse

    evidence = opened.evidence
    if isinstance(evidence, WrongResponse):
        stored, peer = False, evidence.accused
        what = f"a response to a prompt of {len(evidence.answer.prompt)} tokens"
    else:
        stored, peer = isinstance(evidence, Evidence) and bool(evidence.stored), evidence.claim.peer
        what = f"step {evidence.claim.step} of session {evidence.claim.session[:12]}"
    if stored:
        signed = "The PNode has signed two different hashes of one state."
    else:
        others = " and ".join(other.peer[:12] for other in evidence.others)
        signed = f"Another result was signed by {others or 'nobody'}."
    differences = "; ".join(result.get("differences", ()))
    match result["result"]:
        case "wrong" if stored:
            verdict = f"PROVEN WRONG: it has stored other values than it had computed: {differences}"
        case "wrong":
            verdict = f"PROVEN WRONG: from the same data, this machine computes other values than the PNode has signed: {differences}"
        case "not wrong" if "distance" in result:
            verdict = f"NOT WRONG: this machine's result differs by {result['distance']:.3g} times the tolerance, as rounding may."
        case "not wrong":
            verdict = "NOT WRONG: from the same data, this machine computes exactly what the PNode has signed."
        case _:
            verdict = f"NOTHING WAS COMPARED: {result['reason']}."
    title = f"evidence {opened.id[:16]}: {what}, computed by PNode {peer[:12]}"
    return [title, f"All signatures and hashes are right. {signed}", verdict]
