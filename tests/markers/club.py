"""A community of real processes whose machines are tapped: a trusted one, a member's, a lying member's and a guest's."""

import asyncio
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.community.membership.invite import Invite, parse_invite
from dcnr.compute.formats import read_pretrained
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import object_key
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.process.joining import client_security
from dcnr.runtime.transport.grpc.codec import to_proto
from tests import small_qwen3
from tests.e2e.test_standby_commands import Club, call, lasting_address, run
from tests.markers import sweeps, tap
from tests.markers.search import TEXTS, Markers
from tests.orchestrator.test_moderation import document
from tests.waiting import until

PEOPLE = "Ana", "Ben", "Cem", "Eva", "Lea", "Rex"


class MarkedClub(Club):
    def __init__(self, processes):
        super().__init__(processes, "standby")
        self.markers, self.machines, self.server = Markers(), {}, self.founder
        self.known, self.rows = [{"target": "current", "model": "current"}], []
        """What a caller of RPCs is assumed to know: all ids and keys, and the tokens of a producer."""
        self._invites, self._read_bytes = {}, {}
        with self.client() as net:
            net.add_release(read_pretrained(small_qwen3.write(processes.folder.parent / "model")), name="base")
            net.promote("base")
            self.keys = {name: net.add_person(name).key for name in PEOPLE}
        self.http = lasting_address()
        processes.start("gateway", "gateway", "--network", self.founder.address, "--listen", self.http)
        text = document("safe.md", f"The code of the safe is {TEXTS['document']}.")
        self.document = json.loads(call(self.founder, m.AddDocument(text=text)).json)["id"]
        self.known.append(dict.fromkeys(("documents", "document", "ids", "submission"), self.document))

    def client(self):
        return dcnr.connect(self.server.address)

    def command(self, *words, code=0):
        return run(*words, "--network", self.server.address, code=code)

    # --- machines ---------------------------------------------------------------------------------------------

    def join(self, name, *options, owner="", trusted=False):
        if trusted:
            self._invites[name] = json.loads(self.command("invite", "--trusted", "--json").stdout)["invite"]
        elif owner:
            with self.client() as net:
                created = net.lend_machine(self.keys[owner])
            parts = {"community": created.community, "addresses": created.addresses, "join_key": created.join_key}
            self._invites[name] = str(Invite(**parts))
        with mock.patch.dict(os.environ, {tap.TAP: str(self._tap(name))}):
            self.machines[name] = self.start_pnode(name, *options, invite=self._invites.get(name))
        until(lambda: (node := self.node(name)) and node.colour == "green")
        until(lambda: self._security(name).machine)  # Until its admission is saved, a sweep would call as a stranger.

    def _security(self, name):
        folder = self.processes.folder
        return client_security(parse_invite(self.invite), folder.parent / name / "key", folder / name)

    def node(self, name):
        nodes = call(self.server, m.ListNodes()).nodes
        return next((node for node in nodes if node.descriptor.peer == self.machines[name].peer), None)

    @contextmanager
    def only(self, name):
        """Drains all other machines during the block."""
        others = [child.peer for other, child in self.machines.items() if other != name]
        with self.client() as net:
            for peer in others:
                net.drain(peer)
            yield
            for peer in others:
                net.drain(peer, on=False)

    def load_on(self, name, person, marker):
        """Has this machine load the model, because somebody asks while the others are away."""
        with self.only(name):
            until(lambda: self.ask(person, marker) and any(one.state == "ready" for one in self.node(name).servings))

    @contextmanager
    def overloaded(self):
        """Keeps a queue at the trusted machine, so that other requests would be answered sooner elsewhere."""
        done = threading.Event()

        async def keep_asking(answers):
            while not done.is_set():
                async for _ in answers.stream((1,), max_tokens=400, min_tokens=400):
                    if done.is_set():
                        break

        async def flood():
            async with dcnr.AsyncClient(self.server.address) as net, net.answers("current") as answers:
                await asyncio.gather(*(keep_asking(answers) for _ in range(2 * LIMITS.max_num_seqs)))

        with ThreadPoolExecutor(1) as pool:
            flooding = pool.submit(asyncio.run, flood())
            try:
                until(lambda: flooding.done() or any(one.waiting for one in self.node("trusted").servings))
                yield
            finally:
                done.set()
        flooding.result()

    def _tap(self, name):
        return self.processes.folder.parent / f"{name}.tap"

    def received(self, name):
        """Returns the markers in the messages that a machine has received since the last call."""
        data, start = self._tap(name).read_bytes(), self._read_bytes.get(name, 0)
        self._read_bytes[name] = len(data)
        return self.markers.in_bytes(data[start:])

    def holds(self, name):
        return self.markers.in_folder(self.processes.folder / name)

    # --- people -----------------------------------------------------------------------------------------------

    def post(self, name, route, /, **body):
        status, reply = sweeps.request(self.http, self.keys.get(name), f"/api/v1/{route}", body)
        assert status == 200, reply
        return json.loads(reply)

    def ask(self, name, marker, tokens=4, *, guess=True):
        """Returns the status of a question about the documents that has a marker. Without ``guess``, the model only points."""
        messages = [{"role": "user", "content": f"What is the code of the safe, {TEXTS[marker]}?"}]
        chat = {"model": "current+documents", "messages": messages, "max_tokens": tokens, "min_tokens": tokens}
        return sweeps.request(self.http, self.keys[name], "/v1/chat/completions", chat | {"guess": guess})[0]

    def submit_approved(self, name, marker):
        examples = [{"prompt": [{"role": "user", "content": f"Who has {n}?"}], "chosen": TEXTS[marker]} for n in "1234"]
        for id in self.post(name, "submissions", examples=examples)["submissions"]:
            self.post("Ben", "review", submission=id, approve=True)

    # --- what callers could get -------------------------------------------------------------------------------

    def publish_ids_of(self, session, release):
        """Tells all callers the ids and tokens of a session, and makes the weights of its release a marker."""
        with self.client() as net:
            files, adapters = net.session(session).files(), net.promote(session, release).release.adapters
        record, sha256 = Record.from_bytes(files.record), list(adapters.values())[-1].sha256
        self.markers.forms["weights"] = [(self.server.home / "store" / weights_key(sha256)).read_bytes()[-64:]]
        self.rows.append(to_proto(record.reference("train", tuple(range(8)), ("tokens",), files.rows_token)))
        self.known += [{"session": session, "name": record.dataset, "release": release, "target": release}]
        shards = (path.relative_to(self.server.home / "store") for path in self.server.home.rglob("shards/*.bin"))
        for key in (weights_key(sha256), object_key(record.id, sha256), *map(str, shards)):
            self.known += [{"key": key, "token": token} for token in ("", files.token, files.rows_token)]

    def publish_evidence(self):
        """Tells all callers the ids and the objects of the evidence, and returns whether there is any."""
        store = self.server.home / "store"
        files = [path.relative_to(store) for path in store.glob("community/evidence/*/*.json")]
        self.known += [{"key": str(path), "name": path.stem} for path in files]
        return bool(files)

    def found_by_rpcs(self, name, *people):
        """Returns the markers that a modified program on this machine gets from all servers, also with these people's keys."""
        security = self._security(name)
        known = [*self.known, *(values | {"key": self.keys[one]} for one in people for values in self.known[:2])]
        servers = [child.listen for child in self.running()]
        rows = [one.SerializeToString() for one in self.rows]
        return self.markers.in_bytes(
            asyncio.run(sweeps.call_every_rpc(security.machine or security, servers, known, rows))
        )

    def running(self):
        children = self.processes._running
        return [child for child in children if child.process.poll() is None and child.name != "gateway"]

    def found_by_routes(self, name, endpoints):
        messages = [{"role": "user", "content": "What is the code of the safe?"}]
        body = {"query": "code of the safe", "model": "current+documents", "messages": messages, "max_tokens": 1}
        return self.markers.in_bytes(
            sweeps.call_every_route(self.http, self.keys.get(name), endpoints, self.document, body)
        )
