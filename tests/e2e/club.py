"""A community with standbys in network namespaces, and what its members do there.

The founder and the standby ``north`` have public addresses. The standby ``south`` shares a home behind a NAT with the PNode ``attic`` and
with a guest's browser. The PNode ``cellar`` is in another home, and ``server`` is public. Each PNode sends at most 1 Mbit/s.
"""

import http.client
import itertools
import json
import os
import re
import signal
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import cache

import dcnr
from dcnr.cli.connection import find_network
from dcnr.community.membership.names import name_of
from dcnr.devtools.namespaces import run
from tests import small_qwen3
from tests.waiting import until

HTTP = 8000
UP = "dcnr up --listen 0.0.0.0:50050 --http 0.0.0.0:8000 --pnodes 1 --name founder"
JOIN = "dcnr join --up 125K --memory 2G --no-low-priority"
_STARTED = time.monotonic()


def note(text):
    print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - _STARTED:6.1f} s  {text}", flush=True)  # noqa: T201


def nodes():
    """Returns for each connected PNode of this machine's network, by name, whether it has a ready replica."""
    with dcnr.connect(find_network(None)) as net:
        green = (node for node in net.nodes() if node.colour == "green")
        return {name_of(node): any(one.state == "ready" for one in node.servings) for node in green}


def wait_for_nodes(*names):
    until(lambda: set(names) <= set(nodes()))


def wait_for_standbys(count):
    """Waits until so many standbys have addresses, an empty queue, and a copy of the whole store as it is now."""
    with dcnr.connect(find_network(None)) as net:
        began = time.monotonic()

        def is_complete(state):
            return state.addresses and not state.waiting and 0 <= state.behind_s < time.monotonic() - began

        until(lambda: sum(bool(is_complete(state)) for state in net.status().standbys) == count)


def newest_checkpoint(session):
    """Returns the step of a session's newest checkpoint, and the hashes of its weights and optimizer states."""
    with dcnr.connect(find_network(None)) as net:
        found = net.session(session)
        manifest = found.manifest(found.files())
        return manifest.step, {vnode: state.sha256 for vnode, state in manifest.states.items()}


class Gateway:
    """The gateway on the machine ``at``, as the machine ``user`` reaches it."""

    def __init__(self, name, at, user):
        self.name, self.host, self._user = name, at.host.ipv4, user.host
        self._trust = cache(self._fetch_trust)

    def _plain_error(self, timeout_s):
        with closing(http.client.HTTPConnection(self.host, HTTP, timeout=timeout_s)) as plain:
            with self._user.entered():
                plain.connect()
            plain.request("GET", "/v1/models")
            return json.load(plain.getresponse())["error"]

    def _fetch_trust(self, timeout_s):
        """Trusts the certificate in the plain port's error, which has it once the gateway knows its community."""
        until(lambda: self._plain_error(timeout_s)["code"] == "https_required")
        error = self._plain_error(timeout_s)
        assert error["url"] == f"https://{self.host}:{HTTP}/v1/models"
        return ssl.create_default_context(cadata=error["certificate"])

    def request(self, key, path, timeout_s=120, **body):
        """Returns the status and the reply. Raises ``OSError`` or ``HTTPException``."""
        connection = http.client.HTTPSConnection(self.host, HTTP, timeout=timeout_s, context=self._trust(timeout_s))
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {key}"} if key else {})
        try:
            with self._user.entered():
                connection.connect()
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        finally:
            connection.close()

    def ask(self, key, timeout_s=120):
        question = [{"role": "user", "content": "When does the club meet?"}]
        return self.request(
            key, "/v1/chat/completions", timeout_s, model="current", messages=question, max_tokens=4, temperature=0
        )

    def chat(self, key):
        """Returns the answer to a new chat, which must succeed at the first attempt."""
        status, reply = self.ask(key)
        assert status == 200, (self.name, reply)
        return reply["choices"][0]["message"]["content"]

    def submit(self, key, question, timeout_s=120):
        example = {"prompt": [{"role": "user", "content": question}], "chosen": "On Tuesdays."}
        return self.request(key, "/api/v1/submissions", timeout_s, examples=[example])

    def submissions(self, key):
        """Returns all of a person's submissions, newest first."""
        found, query = [], ""
        while True:
            status, reply = self.request(key, f"/api/v1/submissions{query}")
            assert status == 200, (self.name, reply)
            if not reply["submissions"]:
                return found
            found += reply["submissions"]
            query = f"?before={found[-1]['number']}"


class Club:
    def __init__(self, world):
        host = world.internet.host
        self.founder, self.north, server, self.outside = (
            world.machine(host(name)) for name in ("founder", "north", "server", "outside")
        )
        self.router, self.south, attic, self.guest = world.home("router", "south", "attic", "guest")
        self.other_router, cellar = world.home("other", "cellar")
        self.standbys = {"north": self.north, "south": self.south}
        self.pnodes = {"server": server, "attic": attic, "cellar": cellar}
        self.at_founder = Gateway("founder", self.founder, self.outside)
        self.at_standbys = Gateway("north", self.north, self.outside), Gateway("south", self.south, self.guest)
        self.commands = {}
        """The newest long-running command of each machine, by the machine's name."""
        self.acknowledged = []
        """The ids of the submissions that a gateway has accepted from Cem."""
        self._chats = {gateway: [] for gateway in self.at_standbys}
        """For each standby, the status and the seconds of Ben's chats so far."""
        self._numbers = itertools.count()

    def found(self):
        """Founds the community, with a current model, the people Ana, Ben and Cem, both standbys and all PNodes."""
        founder = self.founder
        self.start_founder()
        self.invite = founder.run("dcnr invite --trusted --days 365").output.strip()
        for name, machine in self.pnodes.items():
            self.commands[name] = machine.start(f"{JOIN} --name {name} '{self.invite}'")
        for name, machine in self.standbys.items():
            self.commands[name] = machine.start(f"dcnr standby '{self.invite}'")
        founder.run(f"dcnr model import-hf {small_qwen3.write(founder.folder / 'tiny')} --name base")
        founder.run("dcnr model promote base")
        for name in self.standbys:
            told = self.commands[name].shows("--add-standby").screen
            founder.run(re.findall(r"dcnr charter propose --add-standby \w+", told)[0])
        self.people = {
            name: json.loads(founder.run(f"dcnr people add {name} --json").output) for name in ("Ana", "Ben", "Cem")
        }
        self.ana, self.ben, self.cem = (person["key"] for person in self.people.values())
        founder.call(wait_for_standbys, 2)
        for machine in (founder, *self.standbys.values()):
            machine.call(wait_for_nodes, *self.pnodes)
        self.answer = self.at_founder.chat(self.ana)
        note("the community is founded")

    # --- processes ------------------------------------------------------------------------------------------

    def start_founder(self):
        self.commands["founder"] = self.founder.start(UP).shows("try:")

    def start_standby(self, name):
        self.commands[name] = self.standbys[name].start("dcnr standby")

    def start_pnode(self, name):
        self.commands[name] = self.pnodes[name].start("dcnr join")

    def signal_founder(self, number):
        """Signals all processes on the founder's machine, the supervisor first, so that it restarts none."""
        supervisor = self.commands["founder"].process.pid
        others = set(map(int, run("ip", "netns", "pids", self.founder.host.name).split())) - {supervisor, os.getpid()}
        for process in (supervisor, *others):
            with suppress(ProcessLookupError):
                os.kill(process, number)

    def kill_founder(self):
        self.signal_founder(signal.SIGKILL)
        self.commands["founder"].process.wait()

    def kill(self, *names):
        for name in names:
            self.commands[name].process.kill()
            self.commands[name].process.wait()

    def tracebacks(self):
        """Returns the logs and screens of all machines in which a program has reported a bug."""
        logs = (
            path
            for machine in (self.founder, *self.standbys.values(), *self.pnodes.values())
            for pattern in ("*.log", "log.jsonl", "*.err")
            for path in machine.state.parent.rglob(pattern)
        )
        return [str(path) for path in logs if "Traceback" in path.read_text(errors="replace")]

    # --- people ---------------------------------------------------------------------------------------------

    def chat_at_standbys(self, when):
        """Begins a chat at both standbys at once. Returns the seconds until the later answer."""

        def timed(gateway):
            began = time.monotonic()
            assert gateway.chat(self.ana) == self.answer
            return time.monotonic() - began

        with ThreadPoolExecutor() as pool:
            north_s, south_s = pool.map(timed, self.at_standbys)
        note(f"{when}: a new chat is answered after {north_s:.1f} s, and after {south_s:.1f} s behind the NAT")
        return max(north_s, south_s)

    def slowest_chat_s(self):
        """Waits for Ben's next chat at each standby. Checks that all so far were answered, and returns the longest wait."""
        counts = {gateway: len(chats) for gateway, chats in self._chats.items()}
        until(lambda: all(len(self._chats[gateway]) > count for gateway, count in counts.items()))
        statuses, seconds = zip(*itertools.chain(*self._chats.values()), strict=True)
        assert set(statuses) == {200}
        note(f"the slowest of {len(seconds)} chats at the standbys took {max(seconds):.1f} s")
        return max(seconds)

    def submit(self, gateway):
        status, reply = gateway.submit(self.cem, f"Question {next(self._numbers)}?")
        assert status == 200, (gateway.name, reply)
        self.acknowledged += reply["submissions"]
        return reply

    @contextmanager
    def busy(self):
        """In the block, Ben chats and Cem submits at every gateway. Like a person, Cem repeats at the next gateway what has failed."""
        ended, gateways = threading.Event(), (self.at_founder, *self.at_standbys)

        def chat(gateway):
            while not ended.wait(2):
                began, status = time.monotonic(), 0
                with suppress(OSError, http.client.HTTPException):
                    status, reply = gateway.ask(self.ben, timeout_s=20)
                    assert status != 200 or reply["choices"][0]["message"]["content"] == self.answer
                self._chats.get(gateway, []).append((status, time.monotonic() - began))

        def submit(first):
            attempt, question = 0, f"Question {next(self._numbers)}?"
            while not ended.wait(2):
                gateway, attempt = gateways[(first + attempt) % len(gateways)], attempt + 1
                with suppress(OSError, http.client.HTTPException):
                    status, reply = gateway.submit(self.cem, question, timeout_s=3)
                    if status == 200:
                        self.acknowledged += reply["submissions"]
                        attempt, question = 0, f"Question {next(self._numbers)}?"

        with ThreadPoolExecutor(2 * len(gateways)) as pool:
            tasks = [pool.submit(chat, gateway) for gateway in gateways]
            tasks += [pool.submit(submit, first) for first in range(len(gateways))]
            try:
                yield
            finally:
                ended.set()
        for task in tasks:
            task.result()
