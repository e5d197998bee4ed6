"""``dcnr trust``, as operators of a community use it."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from dcnr.cli import trust
from dcnr.cli.identity import open_identity
from dcnr.cli.main import app
from dcnr.cli.show import display
from dcnr.cli.show.display import follow_or_detach
from dcnr.community.membership.identity import is_signed
from dcnr.community.trust.charter import id_of
from dcnr.community.trust.expiry import trust_warning
from dcnr.community.trust.operators import CERTIFICATE, Certificates, read_certificate
from dcnr.community.trust.verdict import GONE, NOBODY, UNTRUSTED
from dcnr.errors import UnknownName
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import PrivateKey, verify
from dcnr.runtime.home.charter_files import open_envelope, seal
from dcnr.runtime.process.state import client_key
from tests.cli.test_nodes import node
from tests.runtime.transport.community import CHARTER, GOVERNOR

PNODE, OTHER, INVITE = "1234" + "a" * 36, "1235" + "b" * 36, "c" * 12
BEN = PrivateKey(bytes([21]) * 32).key.hex()
NOW = 1e9
ANA = f"PNode {PNODE[:12]} (ana, green, address 10.0.0.1:50051)"


@dataclass
class Network:
    """A community with two PNodes. The second one has joined by :data:`INVITE`."""

    operators: tuple[str, ...]
    known: Certificates = field(default_factory=Certificates)
    quarantine: str = ""
    """Why the first PNode gets no work."""
    names: tuple[str, str] = "ana", "ben"

    def __enter__(self) -> Network:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def charters(self) -> tuple[bytes, ...]:
        return (seal(replace(CHARTER, operators=self.operators).to_bytes(), GOVERNOR),)

    def nodes(self) -> tuple[m.NodeInfo, ...]:
        found = []
        for peer, invite, name in zip((PNODE, OTHER), ("", INVITE), self.names, strict=True):
            info = node(name=name)
            operator = self.known.operator_of(peer, invite, self.operators, NOW)
            descriptor = replace(info.descriptor, peer=PeerId(peer), addresses=("10.0.0.1:50051",))
            why = self.quarantine if peer == PNODE else ""
            quarantined = {"quarantine": why, "quarantine_s": 7200.0 * bool(why)}
            found.append(replace(info, descriptor=descriptor, operator=operator, untrusted=not operator, **quarantined))
        return tuple(found)

    def status(self, mirrored: str) -> SimpleNamespace:
        return SimpleNamespace(mirror=(), standbys=())

    def certificates(self) -> m.CertificateList:
        infos = tuple(
            m.CertificateInfo(
                operator=operator,
                subject=one.subject,
                serial=one.serial,
                until_unix_s=one.until_unix_s,
                valid=operator in self.operators and one.until_unix_s > NOW,
            )
            for operator, one in self.known
        )
        return m.CertificateList(unix_s=NOW, certificates=infos)

    def certify(self, signed: m.Signed) -> None:
        assert is_signed(signed, CERTIFICATE, verify)
        certificate = read_certificate(signed.body)
        assert certificate.community == id_of(open_envelope(self.charters()[0])[0])
        assert self.known.add(signed.key.hex(), certificate)


@pytest.fixture
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Network:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    client_key().parent.mkdir(parents=True)
    found = Network((open_identity().key.hex(), BEN))
    monkeypatch.setattr(trust, "open_client", lambda given: found)
    return found


def run(*arguments: str) -> Result:
    return CliRunner().invoke(app, ["trust", *arguments])


def does(*arguments: str) -> str:
    result = run(*arguments)
    assert result.exit_code == 0, result.output
    return result.output


def fails(*arguments: str) -> str:
    result = run(*arguments)
    assert result.exit_code in (1, 2)
    return result.stderr


def by_whom(network: Network) -> list[str]:
    return [info.operator for info in network.nodes()]


def test_a_pnode_is_certified_renewed_and_revoked_by_the_beginning_of_its_id(network: Network) -> None:
    me = network.operators[0]
    assert does("list").startswith("No operator has certified a PNode yet")
    assert does("issue", "1234").startswith(f"{ANA} is trusted until 20")
    (first,) = network.certificates().certificates
    assert first.until_unix_s == NOW + 365 * 86400
    does("issue", PNODE[:12], "--days", "90")
    assert by_whom(network) == [me, ""]
    assert f"{PNODE[:12]}  ana   pnode  {me[:12]} (you)  until 20" in does("list")
    assert does("revoke", "1234") == f"{ANA} is not trusted by you any more\n"
    assert by_whom(network) == ["", ""]
    assert does("list").splitlines()[1].endswith("revoked")
    assert "is not trusted: there is nothing to revoke" in fails("revoke", "1234")


def test_a_new_certificate_with_the_default_validity_causes_no_warning(network: Network) -> None:
    does("issue", PNODE)
    (certificate,) = network.certificates().certificates
    assert trust_warning("it", PNODE, certificate.until_unix_s, NOW + 300 * trust.DAY_S) == ""


def test_a_pnode_is_certified_by_its_name_only_after_a_question(network: Network, monkeypatch) -> None:
    assert f"dcnr trust issue {PNODE[:12]}" in fails("issue", "ana")
    monkeypatch.setattr("typer.testing._NamedTextIOWrapper.isatty", lambda self: True)
    assert "nothing was certified" in fails("issue", "ana")
    assert by_whom(network) == ["", ""]
    result = CliRunner().invoke(app, ["trust", "issue", "ana"], input="y\n")
    assert result.stdout.startswith(f"{ANA} is trusted until")
    assert PNODE[:12] in result.stderr
    assert by_whom(network) == [network.operators[0], ""]
    does("revoke", "ana")
    assert by_whom(network) == ["", ""]


@pytest.mark.parametrize("namesake", ["ana", "Ana"])
def test_a_name_that_two_pnodes_have_is_refused(network: Network, namesake: str) -> None:
    network.names = "ana", namesake
    message = fails("issue", "ana")
    assert PNODE[:12] in message
    assert OTHER[:12] in message
    assert not list(network.known)


def test_a_name_cannot_pass_for_the_beginning_of_an_id(network: Network) -> None:
    network.names = "9999", "1234"
    assert "no PNode begins with it" in fails("issue", "9999")
    does("issue", "1234")
    assert by_whom(network) == [network.operators[0], ""]


def test_trust_does_not_end_a_quarantine(network: Network) -> None:
    network.quarantine = "wrong result of step 7"
    assert "stays in quarantine for 2 h 0 min: wrong result of step 7" in run("issue", PNODE).stderr
    assert run("issue", OTHER).stderr == ""


def test_an_invite_is_certified_and_a_single_machine_of_it_revoked(network: Network) -> None:
    me = network.operators[0]
    assert does("issue", INVITE).startswith(f"machines that joined by invite {INVITE} are trusted until 20")
    assert by_whom(network) == ["", me]
    does("revoke", OTHER)
    assert by_whom(network) == ["", ""]


def test_certificates_of_another_operator_stay(network: Network) -> None:
    does("issue", PNODE)
    ((_, certificate),) = network.known
    network.known.add(BEN, replace(certificate, subject=OTHER))
    network.known.add(BEN, certificate)
    assert f"--remove-operator {BEN}" in fails("revoke", OTHER)
    assert f"Operator {BEN} still certifies this." in does("revoke", PNODE)
    assert by_whom(network) == [BEN, BEN]


def test_somebody_else_learns_how_to_become_an_operator(network: Network) -> None:
    me, network.operators = network.operators[0], (BEN,)
    for command in ("issue", "revoke"):
        assert f"dcnr charter propose --add-operator {me}" in fails(command, PNODE)
    assert not list(network.known)


@pytest.mark.parametrize(
    ("subject", "said"),
    [
        ("123", "2 PNodes begin with it"),
        ("12", "2 PNodes"),
        ("9999", "no PNode begins with it"),
        ("x" * 12, "no PNode"),
    ],
)
def test_an_unclear_subject_is_refused(network: Network, subject: str, said: str) -> None:
    message = fails("issue", subject)
    assert "expected the id of a PNode" in message
    assert said in message


@pytest.mark.parametrize("subject", [OTHER, INVITE])
def test_the_command_of_a_warning_renews_the_trust_for_a_year(network: Network, subject: str) -> None:
    does("issue", INVITE, "--days", "1")
    command = trust_warning("it", subject, int(NOW + trust.DAY_S), NOW).split("`")[1]
    does(*command.removeprefix("dcnr trust ").split())
    assert network.known.operator_of(OTHER, INVITE, network.operators, NOW + 364 * trust.DAY_S)


def test_a_short_beginning_is_refused_even_if_only_one_pnode_has_it(network: Network) -> None:
    with pytest.raises(UnknownName, match="found '123': it is too short"):
        trust.find_subject("123", network.nodes()[:1])


def test_evidence_that_is_neither_a_file_nor_an_id_is_refused_without_a_network() -> None:
    assert "expected a file, or the id of evidence" in fails("check", "evidence.bin")


def test_training_ends_with_a_warning_if_nobody_could_decide_who_was_right(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(display, "follow", lambda *_: True)
    unaudited = [m.Unaudited(obstacle=UNTRUSTED, steps=12), m.Unaudited(obstacle=NOBODY, steps=5)]
    run: Any = SimpleNamespace(id="s", info=lambda: SimpleNamespace(unaudited=unaudited))
    assert follow_or_detach(run, 20, None, json=False, log_dir=None)
    said = capsys.readouterr().err
    assert said.startswith("12 steps may be wrong: another PNode got a different result")
    assert "dcnr trust issue" in said
    unaudited[0] = m.Unaudited(obstacle=GONE, steps=1)
    assert follow_or_detach(run, 20, None, json=False, log_dir=None)
    assert capsys.readouterr().err.startswith("1 step may be wrong: the states from before")
    unaudited.pop(0)
    assert follow_or_detach(run, 20, None, json=False, log_dir=None)
    assert capsys.readouterr().err == ""
