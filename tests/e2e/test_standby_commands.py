"""The commands of a standby's operator, and audits without the store, with real processes on one machine."""

import asyncio
import json
import random
from dataclasses import replace

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.charter_drafts import signed_draft
from dcnr.cli.identity import open_identity
from dcnr.cli.main import app
from dcnr.community.membership.community import COMMUNITY, recall, remembered
from dcnr.community.membership.invite import parse_invite
from dcnr.community.people.examples import RatedExample
from dcnr.community.trust.takeover import takeover_charter
from dcnr.compute.formats import read_pretrained
from dcnr.errors import NotAdmitted, Unreachable
from dcnr.protocol import messages as m
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.runtime.home.ports import is_free
from dcnr.runtime.process.joining import open_community
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from tests import small_qwen3
from tests.e2e.processes import Processes
from tests.e2e.test_inference import PROMPT
from tests.e2e.test_releases import Half
from tests.e2e.test_response_audits import SHORT, audited, signed
from tests.orchestrator.process.metrics.scraping import free_address, get, scrape
from tests.waiting import until

LIMITS = "--disk", "20G", "--up", "600K", "--down", "600K"
BELOW_EPHEMERAL_PORTS = range(20_000, 32_000)
UNUSED_PORTS = iter(random.SystemRandom().sample(BELOW_EPHEMERAL_PORTS, len(BELOW_EPHEMERAL_PORTS)))


def run(*words, code=0):
    done = CliRunner().invoke(app, [str(word) for word in words])
    assert done.exit_code == code, done.output
    return done


def call(child, message):
    async def calling():
        async with OrchestratorClient(child.address) as client:
            return await client.call(message)

    return asyncio.run(calling())


def lasting_address():
    """Returns an address for a process that is restarted. The system could give an ephemeral port to another program meanwhile."""
    return f"127.0.0.1:{next(filter(is_free, UNUSED_PORTS))}"


class Club:
    """A founder, and standbys whose charter names them."""

    def __init__(self, processes, *standbys):
        self.processes, self._listen = processes, {}
        run("charter", "new", "--name", "club", "--test")
        self.start_founder()
        self.invite = json.loads(run("invite", "--uses", 9, "--json", "--network", self.founder.address).stdout)[
            "invite"
        ]
        keys = [run("identity", "show", "--home", processes.folder / name).stdout.strip() for name in standbys]
        run("charter", "propose", "--add-standby", ",".join(keys), "--network", self.founder.address)

    def _start(self, name, *arguments):
        if name not in self._listen:
            self._listen[name] = lasting_address()
        return self.processes.start(name, *arguments, "--listen", self._listen[name])

    def start_founder(self):
        self.founder = self._start("orchestrator", "orchestrator", "--charter", "charter.json")

    def start_standby(self, name, http="127.0.0.1:0", options=()):
        return self._start(name, "standby", self.invite, "--http", http, *LIMITS, *options)

    def start_pnode(self, name, *options, invite=None):
        return self._start(name, "pnode", "--bootstrap", invite or self.invite, "--threads", "1", *options)

    def copied(self, *standbys):
        """Waits until these standbys can serve the store as it is now."""
        peers = {standby.peer for standby in standbys}

        def confirmed(part):
            states = call(self.founder, m.GetStatus(mirrored=part)).standbys
            return peers <= {one.peer for one in states if one.confirmed and one.age_s >= 0}

        for part in ("community", "people", "current"):
            until(lambda: confirmed(part))  # noqa: B023


@pytest.fixture
def processes(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    started = Processes(tmp_path / "dcnr")
    started.folder.mkdir()
    yield started
    started.end()


def example(question):
    return RatedExample.from_json({"prompt": [{"role": "user", "content": question}], "chosen": "yes"}).to_bytes()


def submissions(child, key):
    listed = json.loads(call(child, m.ListSubmissions(key=key)).json)["submissions"]
    return sorted((one["example"]["prompt"][0]["content"], one["status"]) for one in listed)


@pytest.mark.trial
def test_a_standby_answers_while_the_founder_is_dead(processes, tmp_path):
    club, http = Club(processes, "standby"), free_address()
    standby = club.start_standby("standby", http)
    trusted = json.loads(run("invite", "--trusted", "--json", "--network", club.founder.address).stdout)["invite"]
    club.start_pnode("pnode", invite=trusted)
    with dcnr.connect(club.founder.address) as client:
        client.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        client.promote("base")
        key = client.add_person("Ana").key
    club.copied(standby)
    until(lambda: call(standby, m.ListNodes()).nodes)
    club.founder.kill()
    request = {"model": "current", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 4, "min_tokens": 4}
    reply = json.loads(get(http, "/v1/chat/completions", json.dumps(request).encode(), Authorization=f"Bearer {key}"))
    assert reply["usage"]["completion_tokens"] == 4


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_a_standby_queues_blocks_and_takes_over_after_catching_up(processes):
    club = Club(processes, "one", "other")
    one, other = club.start_standby("one"), club.start_standby("other")
    with dcnr.connect(club.founder.address) as client:
        ana, ben = client.add_person("Ana").key, client.add_person("Ben").key
        club.copied(one, other)
        until(lambda: all(state.addresses for state in call(one, m.GetStatus()).standbys))
        known = one.home / "store" / "standby" / "known"
        until(lambda: len(list(known.iterdir())) == 2)
        until(lambda: other.listen in (known / other.peer).read_text())  # It is first saved without an address.
        assert "the store answers" in run("store", "take-over", "--home", one.home, code=1).output
        one.kill()
        client.remove_person("Ben")
        club.copied(other)
    club.founder.kill()
    metrics = free_address()
    one = club.start_standby("one", options=("--metrics", metrics))

    call(one, m.SubmitExamples(key=ben, examples=(example("of a removed person"),)))
    call(other, m.SubmitExamples(key=ana, examples=(example("at the other"),)))
    reply = call(one, m.SubmitExamples(key=ana, examples=(example("kept"), example("withdrawn"))))
    call(one, m.WithdrawExamples(key=ana, submissions=tuple(json.loads(reply.json)["submissions"][1:])))
    assert submissions(one, ana) == [("kept", "waiting")]
    queue = [file.read_bytes() for file in (one.home / "store" / "standby" / "queue").glob("*/*")]
    assert (len(queue), [entry for entry in queue if ana.encode() in entry or b"withdrawn" in entry]) == (3, [])
    with pytest.raises(Unreachable, match=f"review waits for .*{club.founder.listen}"):
        call(one, m.ReviewSubmission(key=ana))
    assert "knows nobody" in run("people", "block", ben[:-1], "--home", one.home, code=2).output
    assert "key of Ben" in run("people", "block", ben, "--home", one.home).output
    run("people", "block", "ben", "--home", one.home)
    assert run("people", "block", "--home", one.home).output == "Ana\nBen  (blocked)\n"
    with pytest.raises(NotAdmitted, match="blocked"):
        call(one, m.GetProfile(key=ben))
    assert len(call(one, m.ListPersonalKeys()).people) == 1

    until(lambda: all(state.silent_s >= 0 for state in call(one, m.GetStatus()).standbys))
    assert "has a fresher copy" in run("store", "take-over", "--home", one.home, code=1).output
    run("identity", "show", "--home", "stranger")
    unsigned = run("store", "take-over", "--home", one.home, "--catch-up", "--key", "stranger/key", code=1)
    assert "Later changes are missing" in " ".join(unsigned.output.split())
    assert "not the key of a governor" in unsigned.output
    assert "has not answered" not in unsigned.output
    assert "charter-3-2.json" in run("store", "take-over", "--home", one.home, "--key", "stranger/key", code=1).output
    run("charter", "sign", "charter-3.json")
    run("store", "take-over", "charter-3.json", "--home", one.home)
    assert [person.name for person in call(one, m.ListPeople()).people] == ["Ana"]
    until(lambda: submissions(one, ana) == [("at the other", "pending"), ("kept", "pending")])
    until(lambda: not list((one.home / "store" / "standby" / "queue").glob("*/*")))
    assert len(list((one.home / "store" / "people" / "texts").iterdir())) == 2
    assert scrape(metrics)["dcnr_standbys"] == 1


@pytest.mark.trial
def test_a_standby_that_starts_after_its_takeover_has_lost_fences_its_store(processes):
    club = Club(processes, "one", "other")
    club.copied(one := club.start_standby("one"))
    club.founder.kill()
    run("identity", "show", "--home", "stranger")
    unsigned = run("store", "take-over", "--home", one.home, "--key", "stranger/key", code=1)
    assert unsigned.output.count("has not answered") == 1
    one.kill()
    saved = recall((one.home / COMMUNITY).read_bytes())
    known = open_community(saved.community, saved.charters)
    drafts = []
    for name, unix_s in (("one", 200), ("other", 100)):
        charter = takeover_charter(known.charters, open_identity(processes.folder / name / "key").key.hex(), unix_s)
        drafts.append(signed_draft(charter, saved.charters, open_identity()))
    for draft in drafts:
        known.charters.offer(draft.envelopes)
    (one.home / COMMUNITY).write_bytes(remembered(known, saved.addresses))
    again = processes.launch("one", "standby", "--http", "127.0.0.1:0", "--listen", one.listen, *LIMITS)
    assert again.process.wait() == 1
    assert "a standby has taken over" in (one.home / "store" / SUPERSEDED).read_text()


@pytest.mark.trial
@pytest.mark.timeout(400)
def test_a_finding_of_a_standby_ends_in_a_quarantine_when_the_store_is_back(processes):
    club = Club(processes, "standby")
    standby, liar = club.start_standby("standby"), club.start_pnode("liar", "--misbehave", "responses")
    trusted = json.loads(run("invite", "--trusted", "--json", "--network", club.founder.address).stdout)["invite"]
    club.copied(standby)
    auditors = [club.start_pnode("trusted", invite=trusted), club.start_pnode("honest")]
    # It registers at the standby before that has copied its admission.
    until(
        lambda: (
            [one.descriptor.peer for one in call(standby, m.ListNodes()).nodes if one.operator] == [auditors[0].peer]
        )
    )
    with dcnr.connect(club.founder.address) as client:
        client.add_release(Half(SHORT, b""), name="words")
        client.promote("words")
    club.copied(standby)
    for child in (*auditors, club.founder):
        child.kill()
    until(
        lambda: (
            [node.descriptor.peer for node in call(standby, m.ListNodes()).nodes if node.colour == "green"]
            == [liar.peer]
        )
    )

    async def audit():
        place = replace(parse_invite(club.invite).place, addresses=(standby.listen,))
        async with dcnr.AsyncClient(str(place)) as net, net.answers("current", audience="public") as answers:
            await answers.model()
            await asyncio.to_thread(until, lambda: answers.replicas.ready)
            (replica,) = answers.replicas.ready
            sampling = m.Sampling(seed=5, temperature=1.0)
            question = m.Ask(serving=replica.serving, token="", prompt=PROMPT, max_tokens=8, sampling=sampling)
            receipt = await signed(net, replica, question)
            for name in ("trusted", "honest"):  # They have to register without the store.
                await asyncio.to_thread(club.start_pnode, name)
            found = await audited(net, receipt)
            assert (await net.expect(m.ReportAnswer(receipt=receipt, wait=True), m.AnswerReported)).result == "wrong"
            return found

    found = asyncio.run(audit())
    assert (found["result"], found["peer"], found["evidence"]) == ("failed", liar.peer, "")
    assert not any(node.quarantine for node in call(standby, m.ListNodes()).nodes)
    findings = standby.home / "store" / "standby" / "queue" / "finding"
    until(lambda: list(findings.glob("*")))
    assert list((standby.home / "store" / "standby" / "distrusted").glob(f"{liar.peer}.*"))
    standby.kill()
    standby = club.start_standby("standby")
    until(lambda: any("differ from those of others" in node.idle for node in call(standby, m.ListNodes()).nodes))
    (finding,) = (json.loads(file.read_bytes()) for file in findings.glob("*"))
    standby.kill()
    club.start_founder()
    until(lambda: call(club.founder, m.GetStatus()).nodes == 3)
    unproven = finding | {"receipts": finding["receipts"][:2]}
    call(club.founder, m.DeliverQueue(entries=(json.dumps(unproven).encode(), b"damaged")))
    nodes = call(club.founder, m.ListNodes()).nodes
    assert not any(node.quarantine for node in nodes)
    assert [node.descriptor.peer for node in nodes if node.distrust] == [liar.peer], (
        "one trusted auditor contradicts it"
    )
    club.start_standby("standby")
    until(lambda: not list(findings.glob("*")))
    call(club.founder, m.DeliverQueue(entries=(json.dumps(finding).encode(),)))
    credit = {one.peer: one.quarantines for one in call(club.founder, m.ListCredit(entries=False)).credits}
    assert credit[liar.peer] == 1
    (description,) = (club.founder.home / "store" / "community" / "evidence").glob("*/*.json")
    assert (
        "PROVEN WRONG"
        in CliRunner().invoke(app, ["trust", "check", description.stem, "--network", club.founder.address]).output
    )


@pytest.mark.trial(long=True)
@pytest.mark.timeout(120)
def test_a_standby_ends_when_the_charter_removes_it(processes):
    club = Club(processes, "standby")
    club.copied(standby := club.start_standby("standby"))
    run("charter", "propose", "--remove-standby", standby.peer[:12], "--network", club.founder.address)
    assert standby.process.wait() == 1
