"""Acknowledged writes outlast the store, and what a successor lacks is delivered: real processes on one machine."""

import json
import shutil
import signal
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.errors import NotAdmitted, Unavailable, Unreachable
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m
from dcnr.protocol.session.lineage import HANDED_OVER
from tests import small_qwen3
from tests.e2e import test_standby_commands
from tests.e2e.test_releases import Half
from tests.e2e.test_response_audits import SHORT
from tests.e2e.test_standby_commands import Club, call, example, run, submissions
from tests.orchestrator.process.metrics.scraping import free_address, get, scrape
from tests.waiting import until

pytestmark = [pytest.mark.trial, pytest.mark.timeout(300)]
processes = test_standby_commands.processes


def document(name, text):
    passages = (Passage(title=name, heading="", page=0, text=text),)
    return DocumentText(name=name, title=name, source_sha256=sha256_of(text.encode()), passages=passages)


def submit(child, key, question):
    """Returns the id of a new submission, and whether only one machine has it."""
    reply = call(child, m.SubmitExamples(key=key, examples=(example(question),)))
    return json.loads(reply.json)["submissions"][0], reply.single_copy


def files_with(folder, text):
    def has(path):
        try:
            return text.encode() in path.read_bytes()
        except OSError:  # It is a folder, or was just deleted.
            return False

    return [path for path in (folder / "store").rglob("*") if has(path)]


def refuses(child, key):
    """A standby restarts its server when it finds a new store, so this asks until it has an answer."""
    refusals = []

    def answers():
        try:
            call(child, m.GetProfile(key=key))
        except NotAdmitted as refusal:
            refusals.append(refusal)
        except (Unreachable, Unavailable):
            return False
        return True

    until(answers)
    return bool(refusals)


def model(tmp_path, name, seed=0):
    return read_pretrained(small_qwen3.write(tmp_path / name, seed=seed))


def test_a_stale_takeover_destroys_nothing_of_a_fresher_standby_or_the_old_store(processes, tmp_path, monkeypatch):
    club = Club(processes, "stale", "fresh")
    stale, fresh, founder = club.start_standby("stale"), club.start_standby("fresh"), club.founder
    with dcnr.connect(founder.address) as net:
        net.add_release(model(tmp_path, "base"), name="base")
        net.promote("base")
        ana, ben, dan = (net.add_person(name).key for name in ("Ana", "Ben", "Dan"))
        regretted, erased_later = submit(founder, ana, "regretted")[0], submit(founder, ana, "erased later")[0]
        fees = net.add_document(document("fees.md", "forty euros"))["id"]
        club.copied(stale, fresh)
        until(
            lambda: all(
                stale.listen in (home / "store/standby/known" / stale.peer).read_text()
                for home in (founder.home, fresh.home)
            )
        )
        stale.kill()

        precious, single_copy = submit(founder, ana, "precious")
        assert not single_copy
        assert files_with(fresh.home, "precious")
        call(founder, m.WithdrawExamples(key=ana, submissions=(regretted,)))
        net.add_document(document("fees.md", "fifty euros"), replaces=fees)
        net.moderate(fees, "delete")
        call(founder, m.UploadDocument(key=ana, text=document("keys.md", "flowerpot").to_bytes()))
        link, cem = net.create_join_link(), "dcnr-person-cem"
        call(founder, m.JoinByLink(secret=link.secret, key=cem, name="Cem"))
        net.confirm_person("Cem")
        submit(founder, cem, "of a new person")
        submit(founder, dan, "of somebody who is purged")
        call(founder, m.ReviewSubmission(key=ben, submission=precious, approve=True))
        net.add_release(Half(SHORT, b""), name="words")
        net.add_release(model(tmp_path, "second", seed=1), name="second")
        net.open_vote("second")
        call(founder, m.CastBallot(key=ana, vote=1, receipt="r", question="q", pick="a", candidate="a"))
        net.promote("words")
        net.remove_person("Ben")
        until(lambda: call(founder, m.GetStatus(mirrored="work")).standbys[1].confirmed)
        fresh.kill()
        assert submit(founder, ana, "only at the founder")[1]
        warning = " ".join(run("status", "--network", founder.address).stderr.split())
        assert "1 change is on one machine only, since 20" in warning
    founder.kill()

    stale = club.start_standby("stale")
    with monkeypatch.context() as terminal:
        terminal.setattr("dcnr.cli.standby.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
        asked = CliRunner().invoke(app, ["store", "take-over", "--home", str(stale.home)], input="\n")
    assert (asked.exit_code, "Take over without the silent standbys? [no]" in asked.output) == (1, True)
    assert call(stale, m.GetStatus()).is_standby
    assert "dcnr nodes block " + founder.peer in run("store", "take-over", "--home", stale.home).output
    network = "--network", stale.address
    assert not refuses(stale, ben)
    call(stale, m.WithdrawExamples(key=ana, submissions=(erased_later,)))
    run("people", "remove", "Dan", "--withdraw", *network)
    fresh = club.start_standby("fresh")
    assert refuses(fresh, ben)
    until(lambda: call(stale, m.GetStatus()).set_aside and not list((fresh.home / "store/standby/queue").glob("*/*")))
    assert refuses(stale, ben)
    assert refuses(stale, cem)
    assert submissions(stale, ana) == [("precious", "pending")]
    assert [len(files_with(stale.home, text)) for text in ("forty", "fifty", "flowerpot", "a new person")] == [
        0,
        1,
        1,
        1,
    ]
    until(lambda: not any(files_with(fresh.home, text) for text in ("regretted", "erased later", "purged", "forty")))

    assert "dcnr store accept" in run("status", *network).stderr
    listed = run("store", "accept", *network, code=1).output
    for words in (
        "Cem joins by the link",
        "Ben approves submission",
        "Ana casts a ballot on second",
        "words is promoted",
    ):
        assert words in listed
    assert refuses(stale, cem), "nothing is accepted without being asked"
    assert "the store lacks its weights" in run("store", "accept", "--yes", *network, code=1).output
    run("store", "accept", "--yes", "--from", fresh.home / "store", *network)
    assert submissions(stale, cem) == [("of a new person", "pending")]
    with dcnr.connect(stale.address) as net:
        assert [person.name for person in net.people()] == ["Ana", "Cem"]
        assert (net.release("current").release.name, net.tally()["for_candidate"]) == ("words", 1)

    old = processes.launch("orchestrator", "orchestrator", "--listen", founder.listen)
    assert old.process.wait() == 1
    assert (founder.home / "store" / HANDED_OVER).exists(), (founder.home / "stderr.log").read_text()
    assert submissions(stale, ana) == [("only at the founder", "pending"), ("precious", "approved")]
    assert not [text for text in ("erased later", "purged") if files_with(founder.home, text)]
    assert run("store", "accept", *network).output == "no decision is set aside\n"


def test_a_standby_returns_what_a_store_has_lost_by_a_restore_of_its_files(processes):
    club = Club(processes, "standby")
    standby, store = club.start_standby("standby"), club.founder.home / "store"
    with dcnr.connect(club.founder.address) as net:
        ana = net.add_person("Ana").key
        club.copied(standby)
        shutil.copytree(store, processes.folder / "backup", ignore=shutil.ignore_patterns(".tmp"))
        ben = net.add_person("Ben").key
        assert not submit(club.founder, ana, "after the backup")[1]
    club.founder.kill()
    shutil.rmtree(store)
    (processes.folder / "backup").rename(store)
    club.start_founder()
    until(lambda: call(club.founder, m.GetStatus()).set_aside == 1)
    run("store", "accept", "--discard", "--yes", "--network", club.founder.address)
    assert submissions(club.founder, ana) == [("after the backup", "pending")]
    assert refuses(club.founder, ben)


def test_a_standby_confirms_writes_and_serves(processes, tmp_path):
    metrics, http = free_address(), free_address()
    club = Club(processes, "standby")
    club.founder.kill()
    club.founder = founder = club._start("orchestrator", "orchestrator", "--metrics", metrics)
    # At once: with a standby in its charter, the orchestrator first waits for news of a takeover.
    trusted = run("invite", "--trusted", "--network", founder.address).stdout.strip()
    everything = "dcnr_single_copy_since_timestamp_seconds", "everything"
    assert scrape(metrics)[everything] > 0
    assert "everything is on one machine only" in " ".join(run("status", "--network", founder.address).stderr.split())
    standby = club.start_standby("standby", http)
    club.start_pnode("pnode", invite=trusted)
    with dcnr.connect(founder.address) as net:
        net.add_release(model(tmp_path, "base"), name="base")
        net.promote("base")
        ana = net.add_person("Ana").key
    submit(founder, ana, "before")
    club.copied(standby)
    until(lambda: call(founder, m.GetStatus()).single_copy is None)
    standby.process.send_signal(signal.SIGSTOP)
    assert submit(founder, ana, "while it sleeps")[1]
    assert (scrape(metrics)["dcnr_single_copy_changes"], scrape(metrics)[everything]) == (1, 0)
    standby.process.send_signal(signal.SIGCONT)
    until(lambda: call(founder, m.GetStatus()).single_copy is None and call(standby, m.ListNodes()).nodes)
    until(lambda: not submit(founder, ana, "confirmed")[1])
    founder.kill()
    assert [question for question, _ in submissions(standby, ana)] == ["before", "confirmed", "while it sleeps"]
    request = {"model": "current", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 4, "min_tokens": 4}
    reply = json.loads(get(http, "/v1/chat/completions", json.dumps(request).encode(), Authorization=f"Bearer {ana}"))
    assert reply["usage"]["completion_tokens"] == 4
