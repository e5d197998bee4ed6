"""``dcnr identity`` and ``dcnr charter``, as a few governors use them who send a file to each other."""

from __future__ import annotations

import json
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from dcnr.cli import charter as commands
from dcnr.cli.main import app
from dcnr.community.trust.charter import Charters, id_of
from dcnr.runtime.home.charter_files import from_file, open_envelope

FILE = "charter.json"


@dataclass
class Person:
    """Somebody with an own state folder."""

    folder: Path

    def run(self, *arguments: str) -> Result:
        return CliRunner().invoke(app, list(arguments), env={"XDG_STATE_HOME": str(self.folder)})

    def does(self, *arguments: str) -> str:
        result = self.run(*arguments)
        assert result.exit_code == 0, result.output
        return result.output

    def fails(self, *arguments: str) -> str:
        result = self.run(*arguments)
        assert result.exit_code in (1, 2)
        assert result.stderr.startswith("error: ")
        return result.stderr

    def shown(self, file: str) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.run("charter", "show", file, "--json").stdout)
        return found

    @property
    def key(self) -> str:
        return self.run("identity", "show").stdout.strip()


@pytest.fixture
def people(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Person, Person, Person]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DCNR_NETWORK", raising=False)
    return Person(tmp_path / "ann"), Person(tmp_path / "ben"), Person(tmp_path / "cem")


@dataclass
class Network:
    """A running community, which adopts what is published."""

    known: Charters
    asked: list[str | None] = field(default_factory=list)

    def charters(self) -> tuple[bytes, ...]:
        return self.known.envelopes

    def publish_charter(self, charters: Sequence[bytes]) -> int:
        self.known.offer(self.known.following(charters))
        return self.known.current.version

    def status(self, mirrored: str) -> SimpleNamespace:
        return SimpleNamespace(mirror=(), standbys=())


@pytest.fixture
def network(people: tuple[Person, Person, Person], monkeypatch: pytest.MonkeyPatch) -> Network:
    """Ann has founded it alone."""
    people[0].does("charter", "new", "--name", "example")
    envelopes = from_file(Path(FILE).read_bytes())
    running = Network(Charters(id_of(open_envelope(envelopes[0])[0]), open_envelope))
    running.known.offer(envelopes)

    @contextmanager
    def open_client(address: str | None) -> Iterator[Network]:
        running.asked.append(address)
        yield running

    monkeypatch.setattr(commands, "open_client", open_client)
    return running


# --- identity --------------------------------------------------------------------------------------------------


def test_a_key_is_made_once_and_only_its_owner_reads_it(people: tuple[Person, ...]) -> None:
    ann, ben, _ = people
    assert re.fullmatch("[0-9a-f]{64}", ann.key)
    assert ann.key == ann.key != ben.key
    assert stat.S_IMODE((ann.folder / "dcnr" / "client" / "key").stat().st_mode) == 0o600


def test_a_backup_restores_the_key(people: tuple[Person, ...], tmp_path: Path) -> None:
    ann, ben, cem = people
    assert ann.key in ann.does("identity", "backup", "copy")
    assert stat.S_IMODE((tmp_path / "copy").stat().st_mode) == 0o600
    assert "never replaces" in ann.fails("identity", "backup", "copy")
    assert "dcnr identity new --from 'my copy'" in ann.does("identity", "backup", "my copy")
    assert ben.run("identity", "new", "--from", "copy").stdout.strip() == ann.key == ben.key
    old = cem.key
    assert old in cem.fails("identity", "new", "--from", "copy")
    assert cem.key == old
    kept = cem.does("identity", "new", "--from", "copy", "--replace")
    assert cem.key == ann.key
    cem.does("identity", "new", "--from", re.findall(r"--from (\S+)", kept)[0], "--replace")
    assert cem.key == old


def test_a_backup_warns_if_its_key_is_new(people: tuple[Person, ...]) -> None:
    assert "had no key" in people[0].does("identity", "backup", "first")
    assert "had no key" not in people[0].does("identity", "backup", "second")


def test_another_file_is_no_backup(people: tuple[Person, ...], tmp_path: Path) -> None:
    (tmp_path / "photo").write_bytes(bytes(1000))
    assert "not a copy of a key" in people[0].fails("identity", "new", "--from", "photo")
    assert "file not found" in people[0].fails("identity", "new", "--from", "phto")
    assert people[0].key, "nothing is left of the failed attempt"


def test_the_key_of_an_orchestrator_is_that_of_its_home(people: tuple[Person, ...], tmp_path: Path) -> None:
    ann = people[0]
    shown = ann.run("identity", "show", "--home", str(tmp_path / "home")).stdout.strip()
    assert shown != ann.key
    assert (tmp_path / "home" / "key").exists()


# --- files -----------------------------------------------------------------------------------------------------


def test_documents_can_be_kept_on_trusted_pnodes_and_freed_again(people: tuple[Person, ...]) -> None:
    ann = people[0]
    ann.does("charter", "new", "--name", "example")
    ann.does("charter", "propose", FILE, "--trusted-documents", "--output", "2.json")
    assert re.search("documents +only on trusted PNodes", ann.does("charter", "show", "2.json"))
    ann.does("charter", "propose", "2.json", "--no-trusted-documents", "--output", "3.json")
    assert re.search("documents +on trusted PNodes and those of all members", ann.does("charter", "show", "3.json"))


def test_only_an_open_community_widens_who_reads_questions(people: tuple[Person, ...]) -> None:
    ann = people[0]
    ann.does("charter", "new", "--name", "example")
    assert "only the charter of an open community" in ann.fails("charter", "propose", FILE, "--questions", "public")
    ann.does("charter", "propose", FILE, "--open", "--questions", "public", "--output", "2.json")
    assert re.search("questions +on any PNode", ann.does("charter", "show", "2.json"))
    ann.does("charter", "propose", "2.json", "--closed", "--output", "3.json")
    assert re.search("questions +on trusted PNodes and the asker's own", ann.does("charter", "show", "3.json"))


def test_instructions_for_the_model_are_set_shown_and_removed(people: tuple[Person, ...]) -> None:
    ann = people[0]
    ann.does("charter", "new", "--name", "example")
    ann.does("charter", "propose", FILE, "--instructions", "Be brief.\r\nSag Grüezi.\n", "--output", "2.json")
    assert r"instructions   'Be brief.\nSag Grüezi.'" in ann.does("charter", "show", "2.json")
    ann.does("charter", "propose", "2.json", "--instructions", "", "--output", "3.json")
    assert "instructions   none" in ann.does("charter", "show", "3.json")


def test_governors_sign_one_after_the_other(people: tuple[Person, ...]) -> None:
    ann, ben, cem = people
    said = ann.does("charter", "new", "--name", "example", "--governor", f"{ben.key},{cem.key}")
    assert f"1 more signature of any of {ben.key}, {cem.key}" in said
    assert "needs 1 more signature" in ann.fails("charter", "verify", FILE)
    assert "--charter charter.json" in ben.does("charter", "sign", FILE)
    assert "signed it already" in ben.does("charter", "sign", FILE)
    assert "valid: version 1" in cem.does("charter", "verify", FILE)

    said = cem.does("charter", "propose", FILE, "--add-producer", ben.key, "--open", "--output", "next.json")
    assert f"adds producer {ben.key}" in said
    assert "joining: open to everybody, before: by invite" in said
    assert "1 more signature" in ann.fails("charter", "publish", "next.json")
    said = ann.does("charter", "sign", "next.json")
    assert f"adds producer {ben.key}" in said
    assert "dcnr charter publish next.json" in said
    shown = ann.shown("next.json")
    assert (shown["version"], shown["missing"], shown["producers"]) == (2, [], [ann.key, ben.key])


def test_governors_sign_copies_at_the_same_time(people: tuple[Person, ...], tmp_path: Path) -> None:
    ann, ben, cem = people
    ann.does("charter", "new", "--name", "example", "--governor", ben.key, "--governor", cem.key, "--threshold", "3")
    (tmp_path / "other.json").write_bytes((tmp_path / FILE).read_bytes())
    ben.does("charter", "sign", FILE)
    cem.does("charter", "sign", "other.json")
    ann.fails("charter", "verify", FILE)
    ann.fails("charter", "verify", "other.json")
    assert "valid: version 1" in ann.does("charter", "verify", FILE, "other.json")


def test_strangers_cannot_sign(people: tuple[Person, ...]) -> None:
    ann, ben, cem = people
    ann.does("charter", "new", "--name", "example", "--governor", ben.key)
    assert f"Your key is {cem.key}" in cem.fails("charter", "sign", FILE)


def test_a_proposal_can_be_changed_until_it_is_signed(people: tuple[Person, ...]) -> None:
    ann, ben, cem = people
    ann.does("charter", "new", "--name", "example", "--governor", ben.key)
    ben.does("charter", "sign", FILE)
    ann.does("charter", "propose", FILE, "--add-producer", ben.key)
    ann.does("charter", "propose", "charter-2.json", "--add-producer", cem.key, "--output", "both.json")
    shown = ann.shown("both.json")
    assert (shown["version"], shown["producers"]) == (2, [ann.key, ben.key, cem.key])


def test_an_error_names_its_cause(people: tuple[Person, ...], tmp_path: Path) -> None:
    ann, ben, _ = people
    assert "--governor: expected 64 hexadecimal" in ann.fails("charter", "new", "--name", "x", "--governor", "ben")
    assert "choose a lower --threshold" in ann.fails("charter", "new", "--name", "x", "--threshold", "2")
    assert "name: expected 1 to 100" in ann.fails("charter", "new", "--name", " ")
    assert "--name takes up to 250 bytes in UTF-8, found 300" in ann.fails("charter", "new", "--name", "日" * 100)
    assert "--expires takes a day" in ann.fails("charter", "new", "--name", "x", "--expires", "tomorrow")
    assert "--limit takes parameters=NUMBER or releases=NUMBER" in ann.fails(
        "charter", "new", "--name", "x", "--limit", "x=1"
    )
    assert "from 0 to 100, found 130" in ann.fails("charter", "new", "--name", "x", "--limit", "unvetted=130")
    assert not (tmp_path / FILE).exists()
    ann.does("charter", "new", "--name", "x", "--expires", "2030-12-31")
    assert "charter.json exists" in ann.fails("charter", "new", "--name", "x")
    propose = ("charter", "propose", FILE)
    assert "nothing changes" in ann.fails(*propose)
    assert "names it already" in ann.fails(*propose, "--add-producer", ann.key)
    assert "does not name it" in ann.fails(*propose, "--remove-producer", ben.key)
    assert "choose a lower --threshold" in ann.fails(*propose, "--threshold", "2")
    orchestrator = ann.shown(FILE)["orchestrators"][0]
    assert "needs an orchestrator" in ann.fails(*propose, "--remove-orchestrator", orchestrator)
    (tmp_path / "letter").write_text("Dear Ann")
    assert "letter: this is not a charter file" in ann.fails("charter", "show", "letter")
    data = (tmp_path / FILE).read_text()
    (tmp_path / "changed").write_text(data.replace('"payload":"ey', '"payload":"ez'))
    ann.fails("charter", "verify", "changed")


# --- the running network ---------------------------------------------------------------------------------------


def test_a_single_governor_changes_the_network_with_one_command(people: tuple[Person, ...], network: Network) -> None:
    ann, ben, _ = people
    assert "Version 2 of the charter applies" in ann.does("charter", "propose", "--add-producer", ben.key)
    assert network.known.current.producers == (ann.key, ben.key)
    assert ben.key in ben.does("charter", "show", "--network", "there:1")
    assert network.asked[-1] == "there:1"


def test_limits_are_set_and_removed(people: tuple[Person, ...], network: Network) -> None:
    ann = people[0]
    ann.does("charter", "propose", "--limit", "sessions=3,parameters=1000000")
    assert network.known.current.limits == {"sessions": 3, "parameters": 1_000_000}
    said = ann.does("charter", "propose", "--limit", "sessions=none")
    assert "limits: parameters=1000000, before: parameters=1000000, sessions=3" in said


def test_a_test_network_can_end_to_be_one(people: tuple[Person, ...]) -> None:
    ann = people[0]
    ann.does("charter", "new", "--name", "real")
    assert ann.shown(FILE)["test"] is False
    assert "PNodes may give wrong results" in ann.does("charter", "new", "--name", "x", "--test", "--output", "x.json")
    assert ann.shown("x.json")["test"] is True
    said = ann.does("charter", "propose", "x.json", "--end-test", "--output", "y.json")
    assert "test network: no, before: yes" in said
    assert ann.shown("y.json")["test"] is False


def test_several_governors_publish_a_file(people: tuple[Person, ...], network: Network) -> None:
    ann, ben, cem = people
    said = ann.does("charter", "propose", "--add-governor", ben.key, "--threshold", "2")
    assert "2 governors must sign new versions, before: 1" in said
    assert f"1 more signature of {ben.key}" in said
    assert network.known.current.version == 1
    ben.does("charter", "sign", "charter-2.json")
    assert "Version 2 of the charter applies" in cem.does("charter", "publish", "charter-2.json")
    assert network.known.current.threshold == 2


def test_a_proposal_of_somebody_else_than_a_governor_has_no_signature(
    people: tuple[Person, ...], network: Network
) -> None:
    ann, ben, _ = people
    assert f"1 more signature of {ann.key}" in ben.does("charter", "propose", "--add-producer", ben.key)
    assert network.known.current.version == 1
    ann.does("charter", "sign", "charter-2.json")
    ann.does("charter", "publish", "charter-2.json")
    assert ben.key in network.known.current.producers


def test_a_fork_is_shown_and_ended(people: tuple[Person, ...], network: Network) -> None:
    ann, ben, cem = people
    ann.does("charter", "propose", FILE, "--add-producer", ben.key, "--output", "one.json")
    ann.does("charter", "propose", FILE, "--add-producer", cem.key, "--output", "other.json")
    ann.does("charter", "publish", "one.json")
    assert "propose the change again" in ann.fails("charter", "publish", "other.json")
    network.known.offer(from_file(Path("other.json").read_bytes()))  # Another orchestrator had adopted it.
    assert "compete" in ann.does("charter", "show")
    assert "compete" in ann.fails("charter", "verify", "one.json", "other.json")
    said = ann.does("charter", "propose")
    assert "It ends a fork" in said
    assert f"removes producer {cem.key}" in said, "compared with the version that is dropped"
    assert "Version 3 of the charter applies" in said
    assert not network.known.frozen
