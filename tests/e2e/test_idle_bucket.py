"""Two servers and a standby on Ceph, behind a proxy that counts their requests. ``pytest -s`` prints the figures of the benchmarks' page."""

import http.client
import json
import os
import re
import signal
import socket
import socketserver
import subprocess
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import pytest

import dcnr
from dcnr.base.platform.children import command
from dcnr.devtools.bench.serve_load import model
from dcnr.errors import DCNRError
from tests.e2e.club import note
from tests.e2e.following import ENDLESS
from tests.e2e.forked_command import CLI
from tests.e2e.test_standby_commands import lasting_address
from tests.waiting import until

pytestmark = [pytest.mark.trial(long=True), pytest.mark.timeout(3000)]

MONTH_S = 30 * 86_400
RENEWALS = 6
"""Slow renewals of a lease during a count: ten minutes, in which a standby lists the store once."""
REQUEST = re.compile(rb"(GET|HEAD|PUT|POST|DELETE) /[\w-]+(\S*) HTTP/1\.1\r\n")
TEMPLATE = "{% for m in messages %}{{ m.role }}: {{ m.content }}\n{% endfor %}assistant: "


class CountingProxy(socketserver.ThreadingTCPServer):
    """Forwards connections on loopback to the port ``target``. ``requests`` has the method and the path of each, ``LIST`` for a listing."""

    daemon_threads, block_on_close = True, False

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), None)
        self.target, self.requests, self.written_at = target, [], time.monotonic()

    def finish_request(self, client, _):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self._answer, args=(server, client), daemon=True).start()
            while data := client.recv(1 << 16):
                for method, path in REQUEST.findall(data):
                    self.requests.append(("LIST" if b"list-type" in path else method.decode(), path.decode()))
                    if method == b"PUT":
                        self.written_at = time.monotonic()
                server.sendall(data)
            server.shutdown(socket.SHUT_RDWR)

    @staticmethod
    def _answer(server, client):
        with suppress(OSError):
            while data := server.recv(1 << 16):
                client.sendall(data)
            client.shutdown(socket.SHUT_RDWR)


class Community:
    """The processes of a community on loopback. The servers are called ``first`` and ``second``."""

    def __init__(self, folder, store, proxy):
        self.folder, self.store, self.proxy = folder, store, proxy
        self.processes = {}
        self.listen, self.commands, self.http = (
            {name: lasting_address() for name in ("first", "second", "standby")} for _ in range(3)
        )

    def found(self):
        first, second, standby = (self.run("identity", "show", "--home", name).strip() for name in self.listen)
        self.run("charter", "new", "--name", "club", "--test", f"--orchestrator={first}", f"--orchestrator={second}")
        self.start_orchestrator("first", "--charter", "charter.json")
        self.run("charter", "propose", f"--add-standby={standby}", "--network", self.commands["first"])

    def run(self, *arguments):
        done = subprocess.run(command(CLI, *arguments), cwd=self.folder, input="", capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self, name, *arguments, **environment):
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command(CLI, *arguments, "--home", name),
                cwd=self.folder,
                env=os.environ | environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def start_orchestrator(self, name, *arguments, **environment):
        addresses = "--listen", self.listen[name], "--commands", self.commands[name]
        self.start(name, "orchestrator", "--store", self.store, *addresses, *arguments, **environment)
        process = self.processes[name]
        until(lambda: process.poll() is not None or self.ask(name, lambda net: net.networks() is not None))
        assert process.poll() is None, (self.folder / f"{name}.log").read_text()

    def ask(self, name, question):
        """Returns what ``question`` returns for a client of an orchestrator; ``None`` = that does not answer."""
        with suppress(DCNRError), dcnr.connect(self.commands[name]) as net:
            return question(net)
        return None

    def kill(self, *names):
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def chat(self, name, key):
        """Returns the status of a new chat at a server's gateway; 0 = it does not listen."""
        body = {"model": "current", "messages": [{"role": "user", "content": "When?"}], "max_tokens": 4}
        headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
        connection = http.client.HTTPConnection(self.http[name], timeout=120)
        try:
            connection.request("POST", "/v1/chat/completions", json.dumps(body), headers)
            with connection.getresponse() as response:
                response.read()
                return response.status
        except ConnectionRefusedError:
            return 0
        finally:
            connection.close()

    def wait_for_renewals(self, count):
        """Waits until the lease that is written next has been written so often again. Returns the requests between, and their seconds."""
        requests, start = self.proxy.requests, len(self.proxy.requests)

        def renewals():
            return [path for method, path in requests[start:] if method == "PUT" and path.endswith("/beat")]

        until(renewals)
        lease, begun, start = renewals()[0], time.monotonic(), len(requests)
        until(lambda: renewals().count(lease) >= count)
        return requests[start:], time.monotonic() - begun

    def wait_until_idle(self):
        """Waits until nothing has been written for longer than the ledger's interval, but less than half that of slow renewals."""
        until(lambda: time.monotonic() - self.proxy.written_at > 40)

    def check_month(self, case):
        self.wait_until_idle()
        requests, seconds = self.wait_for_renewals(RENEWALS)
        kinds = Counter(method for method, _ in requests)
        reads = kinds["GET"] + kinds["HEAD"]
        monthly_billed, monthly_reads = (round(count * MONTH_S / seconds) for count in (len(requests) - reads, reads))
        note(f"{case}: {dict(kinds)} in {seconds:.0f} s, a month {monthly_billed:,} billed and {monthly_reads:,} reads")
        note(Counter((method, re.sub(r"[0-9a-f]{20,}", "*", path)) for method, path in requests))
        assert monthly_billed <= 500_000
        assert monthly_reads <= 3_000_000
        assert all(path.endswith("/beat") for method, path in requests if method == "PUT")


@pytest.fixture
def community(s3, tmp_path, monkeypatch):
    with CountingProxy(s3.port) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        endpoint = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{proxy.server_address[1]}"}
        for name, value in (s3.environment | endpoint | {"XDG_STATE_HOME": str(tmp_path / "state")}).items():
            monkeypatch.setenv(name, value)
        community = Community(tmp_path, f"s3://{s3.new_bucket()}/club", proxy)
        try:
            community.found()
            yield community
        finally:
            community.kill(*community.processes)
            proxy.shutdown()


def fill(community):
    """Starts all other processes, and adds a promoted model, people, a document, a finished session and an open vote. Returns a key."""
    folder, first = community.folder, community.commands["first"]
    community.start_orchestrator("second")
    invite = json.loads(community.run("invite", "--trusted", "--uses", "2", "--json", "--network", first))["invite"]
    for name in ("first", "second"):
        addresses = "--network", community.commands[name], "--listen", community.http[name]
        community.start(f"{name}-gateway", "gateway", *addresses, "--api-key-file", f"{name}.keys")
    community.start("pnode", "pnode", "--bootstrap", invite, "--listen", "127.0.0.1:0", "--memory", "2GiB")
    community.start(
        "standby", "standby", invite, "--listen", community.listen["standby"], "--http", community.http["standby"]
    )
    (folder / "rules.md").write_text("# Rules\n\nThe club meets on Tuesdays at seven.\n")
    chats = ({"prompt": f"{number} " + "x" * (number % 19), "completion": "yes"} for number in range(200))
    (folder / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    community.run("documents", "add", "rules.md", "--network", first)
    with dcnr.connect(first) as net:
        graph = dcnr.templates.llama(layers=2, dim=64, heads=2, vocab=300, context=512, tied=True)
        base = replace(model(graph), chat_template=TEMPLATE, generation={"eos_token_id": [10]})
        net.promote(net.add_release(base, "base").id)
        keys = [net.add_person(name).key for name in ("Ana", "Ben", "Cem")]
        run = train(community, net, "week", steps=3)
        until(lambda: run.info().state == "finished")
        net.open_vote("week", name="candidate")
        until(lambda: any(standby.behind_s >= 0 for standby in net.status().standbys))
    until(lambda: community.chat("first", keys[0]) == community.chat("second", keys[0]) == 200)
    return keys[0]


def train(community, net, name, steps):
    data, lora = str(community.folder / "chats.jsonl"), dcnr.LoRA(rank=2, base_precision="int8")
    return net.train("base", data, lora=lora, steps=steps, batch_size=4, eval_every=0, name=name)


def steps_done(net):
    return sum(event.kind == "step_done" for event in net.events())


def test_an_idle_month_stays_within_the_budget_also_with_a_dead_server(community):
    key = fill(community)
    community.check_month("both servers")

    community.kill("first", "first-gateway")
    begun = time.monotonic()
    assert community.chat("second", key) == 200
    note(f"the other server answers a question {time.monotonic() - begun:.1f} s after the kill")
    until(lambda: community.ask("second", lambda net: not net.status().others))
    note(f"and its status omits the dead one after {time.monotonic() - begun:.1f} s")
    community.check_month("one server dead")


def test_a_session_of_an_idle_community_is_taken_over(community):
    fill(community)
    for number, failure in enumerate((signal.SIGKILL, signal.SIGSTOP) * 2):
        community.wait_until_idle()
        with dcnr.connect(community.commands["first"]) as net:
            run = train(community, net, f"session-{number}", ENDLESS)
            until(lambda run=run: run.info().step >= 2)
        with dcnr.connect(community.commands["second"]) as net:
            before = steps_done(net)
            community.processes["first"].send_signal(failure)
            begun = time.monotonic()
            until(lambda net=net, before=before: steps_done(net) > before)
            note(f"after {failure.name} of the owner, the next step is done in {time.monotonic() - begun:.1f} s")
            community.kill("first")
            net.session(run.id).stop()
        community.start_orchestrator("first")
