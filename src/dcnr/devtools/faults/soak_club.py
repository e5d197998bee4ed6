"""What the people of ``dcnr chaos --soak`` do: chat, submit, review, train, vote, promote and tidy up."""

import json
import ssl
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from typing import Any

from dcnr.client.wiring import connect
from dcnr.devtools.faults.soak_community import SoakCommunity
from dcnr.errors import Unavailable

PEOPLE, TIMEOUT_S = 7, 45.0


class Club:
    """The people of a community. Each activity takes a running number, makes every request once, and raises if one fails."""

    def __init__(self, community: SoakCommunity) -> None:
        self._community, self._command = community, community.command
        self._keys = [json.loads(self._command("people", "add", f"P{n}", "--json"))["key"] for n in range(PEOPLE)]
        self._tls = ssl.create_default_context(cafile=community.certificate)
        self._tls.check_hostname = False
        self._acknowledged: list[str] = []

    def _call(self, person: int, path: str, at: str = "", **body: Any) -> Any:
        """Returns the JSON reply of the proxy or of the gateway ``at``; of a stream, the last event."""
        headers = {"Authorization": f"Bearer {self._keys[person % PEOPLE]}", "Content-Type": "application/json"}
        with closing(HTTPSConnection(at, context=self._tls) if at else HTTPConnection(self._community.proxy)) as http:
            http.timeout = TIMEOUT_S
            http.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
            reply = http.getresponse()
            text = reply.read().decode()
        last = text.removesuffix("data: [DONE]\n\n").rpartition("data: ")[2]
        if reply.status != 200 or "error" in json.loads(last):
            raise Unavailable(f"{path}: {reply.status} {' '.join(last.split())[:300]}")
        return json.loads(last)

    def chat(self, number: int, at: str = "") -> None:
        asked = {"model": "current", "messages": [{"role": "user", "content": f"Question {number}?"}], "max_tokens": 8}
        reply = self._call(number, "/v1/chat/completions", at, stream=bool(number % 2), **asked)
        if reply["choices"][0]["finish_reason"] not in ("stop", "length"):
            raise Unavailable(f"the response is incomplete: {reply}")

    def submit(self, number: int) -> None:
        question = f"Example {number}?"
        example = {"prompt": [{"role": "user", "content": question}], "chosen": "Yes, it is."}
        self._call(number, "/api/v1/submissions", examples=[example])
        self._acknowledged.append(question)

    def review(self, number: int) -> None:
        """Approves as many submissions as wait now. On a busy machine, the queue would never become empty."""
        reply = self._call(number, "/api/v1/review", after=0)
        for _ in range(reply["waiting"]):
            if reply["next"]:
                reply = self._call(number, "/api/v1/review", submission=reply["next"]["id"], approve=True)

    def train(self, number: int) -> None:
        options = ("--steps=12", "--checkpoint-every=6", "--batch-size=4", f"--seed={number}", f"--name=round-{number}")
        self._command("train", "base", "--data", "community", "--lora", *options)

    def vote(self, number: int) -> None:
        """Opens a vote, and lets a quorum cast ballots. The charter does not demand that the candidate wins."""
        self._command("vote", "open", f"round-{number}", "--name", f"v{number}")
        for person in range(PEOPLE // 2 + 1):
            pair = self._call(person, "/api/v1/vote/pair", question=f"Question {number}?")
            self._call(person, "/api/v1/vote/ballot", receipt=pair["receipt"], pick="a")

    def promote(self, number: int) -> None:
        self._command("vote", "close")
        self._command("model", "promote", f"v{number}")

    def tidy(self, number: int) -> None:
        """Deletes all but the two newest sessions, datasets and releases."""
        with connect(self._community.address) as net:
            old = [("session", str(one.session)) for one in net.sessions()[:-2]]
            old += [("data", id) for id, _ in net.datasets()[:-2]]
            old += [("model", one.id) for one in net.releases()[1:-2] if not one.current]
        for kind, id in old:
            self._command(kind, "delete", id)

    def recount(self, number: int) -> None:
        """Checks that the store has every acknowledged submission, and none twice."""
        stored: Counter[str] = Counter()
        for person in range(PEOPLE):
            page: dict[str, Any] = {"more": True, "submissions": [{"number": 0}]}
            while page["more"]:
                path = f"/api/v1/submissions?before={page['submissions'][-1]['number']}"
                page = self._call(person, path, self._community.gateways[0])
                stored.update(
                    o["example"]["prompt"][0]["content"] for o in page["submissions"] if o["status"] != "waiting"
                )
        if wrong := {one: stored[one] for one in (*self._acknowledged, *stored) if stored[one] != 1}:
            raise Unavailable(f"the store does not have these submissions exactly once: {wrong}")
