"""After an erasure, no file of the server, its mirror, a PNode or a standby has the name or a text: real processes on one machine."""

import json
import urllib.request

import pytest

import dcnr
from dcnr.compute.formats import read_pretrained
from dcnr.protocol import messages as m
from tests import small_qwen3
from tests.e2e.test_standby_commands import Club, call, processes, run  # noqa: F401
from tests.orchestrator.process.metrics.scraping import free_address
from tests.orchestrator.test_moderation import document
from tests.waiting import until

pytestmark = [pytest.mark.trial(long=True), pytest.mark.timeout(600)]

TRACES = b"cemil", b"0171-555", b"phonelist", b"flowerpot", b"neighbour"


class MirroredClub(Club):
    def start_founder(self):
        mirror = str(self.processes.folder / "mirror")
        self.founder = self._start("orchestrator", "orchestrator", "--charter", "charter.json", "--mirror", mirror)


def files_with(folder, traces):
    def has(path):
        try:
            return any(trace in path.read_bytes().lower() for trace in traces)
        except OSError:  # It is a folder or a socket, or was just deleted.
            return False

    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if has(path))


def post(http, key, path, **body):
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{http}/api/v1/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def test_no_file_has_the_name_or_a_text_also_at_a_standby_that_was_off(processes, tmp_path, monkeypatch):  # noqa: F811
    club, http, folder = MirroredClub(processes, "north", "south"), free_address(), processes.folder
    founder = club.founder
    monkeypatch.setenv("DCNR_NETWORK", founder.address)
    north, south = club.start_standby("north"), club.start_standby("south")
    club.start_pnode("pnode", invite=json.loads(run("invite", "--trusted", "--json").stdout)["invite"])
    with dcnr.connect(founder.address) as net:
        net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        ana, cemil = (net.add_person(name).key for name in ("Ana", "Cemil"))
    run("model", "promote", "base")
    run("people", "organizer", "Ana")
    processes.start("gateway", "gateway", "--network", founder.address, "--listen", http)

    def submit(key, question):
        example = {"prompt": [{"role": "user", "content": question}], "chosen": "Yes", "rejected": "No", "public": True}
        return post(http, key, "submissions", examples=[example])["submissions"][0]

    def upload(key, name, text):
        return json.loads(call(founder, m.UploadDocument(key=key, text=document(name, text))).json)["id"]

    post(http, cemil, "me/consent", named=True)
    for id in (submit(cemil, "Is 0171-555 the number?"), upload(cemil, "phonelist.md", "It is under the flowerpot.")):
        post(http, ana, "review", submission=id, approve=True)
    for id in (submit(ana, "Do we meet today?"), upload(ana, "fees.md", "A year costs 40 euros.")):
        post(http, cemil, "review", submission=id, approve=True)
    post(http, cemil, "review", submission=submit(ana, "Who sings?"), approve=False, reason="That is my neighbour")
    run("train", "current", "--data", "community", "--lora", "--name", "week1", "--steps", 2)
    run("vote", "open", "week1", "--name", "club-v1")
    shards = {path.name for path in (folder / "orchestrator").rglob("shards/*.bin")}
    until(lambda: all(len(list((folder / name).rglob("shards/*.bin"))) == len(shards) for name in ("north", "south")))
    until(lambda: sum("index.sqlite" in path for path in files_with(folder, [b"flowerpot"])) >= 3)
    club.copied(north, south)
    south.kill()

    run("train", "current", "--data", "community-v1", "--lora", "--name", "long", "--steps", 9999, "--detach")
    assert "the session long" in run("people", "erase", "Cemil", "--yes", code=1).stderr
    assert "frozen datasets" in run("people", "remove", "Cemil", "--withdraw").stderr
    assert "waits for vote 1" in run("people", "erase", "Cemil", "--yes", code=1).stderr
    run("vote", "close")
    until(lambda: "has been withdrawn" in run("session", "show", "long").stdout)
    assert "has been withdrawn" in run("train", "current", "--data", "community-v1", "--lora", code=1).stderr
    assert "needs --yes" in run("people", "erase", "Cemil", code=2).stderr
    plan = json.loads(run("people", "erase", "Cemil", "--json").stdout)
    remains = post(http, ana, "organize/erasure", person=plan["person"], confirmed=[*plan["datasets"]])["remains"]
    assert len(remains.pop("copies")) == 1
    assert (remains, [*plan["datasets"].values()]) == (
        {"releases": ["club-v1"], "sessions": ["week1", "long"]},
        ["community-v1"],
    )
    assert "unknown dataset" in run("data", "show", "community-v1", code=2).stderr

    def homes():
        kept = (str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*.bin") if path.name in shards)
        return {path.split("/")[1] for path in (*files_with(tmp_path, TRACES), *kept)}

    until(lambda: homes() == {"south"})
    club.start_standby("south")
    until(lambda: not homes())
    run("store", "check")
    run("train", "current", "--data", "community", "--lora", "--name", "week2", "--steps", 1)
    told = run("people", "erase", "Ana", "--yes").stdout
    assert ("the approved document fees.md" in told, told.endswith("Ana is erased\n")) == (True, True), told
