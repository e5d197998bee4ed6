"""Serving processes of version 0.4 give, continue and audit the responses that drafts gave, and are stages beside newer ones."""

import json
import os
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from queue import SimpleQueue

import pytest
from safetensors.numpy import save_file

from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import llama
from dcnr.orchestrator.inference.splitting import layout_of
from dcnr.protocol.messages import Ask, Sampling
from dcnr.runtime import frames
from dcnr.transport.grpc.codec import from_proto, to_proto
from dcnr.transport.grpc.generated.messages_pb2 import Answered
from dcnr.trust.responses import ResponseReceipt
from dcnr.workers.serving.processes import PROGRAM
from tests.inference.test_speculation import joined
from tests.inference.texts import text_of, weights_of
from tests.released import python_path

pytestmark = pytest.mark.trial

OLD, NEW = "4a2353c1", None
WRITTEN = analyse(llama(layers=2, dim=32, heads=2, vocab=4, context=512).definition())
"""With so few tokens, there is always a draft."""
PROMPT = tuple(text_of(WRITTEN.definition, 300))
SAMPLING = Sampling(temperature=0.7, seed=1, repetition_penalty=1.1)
ASK = Ask(serving="", token="", prompt=PROMPT, max_tokens=150, sampling=SAMPLING, logprobs=2)


@pytest.fixture(scope="module")
def settings(tmp_path_factory):
    folder, by_vnode = tmp_path_factory.mktemp("weights"), {}
    for key, array in weights_of(WRITTEN.definition).items():
        vnode, name = key.split(".", 1)
        by_vnode.setdefault(vnode, {})[f"param.{name}"] = array
    for vnode, arrays in by_vnode.items():
        save_file(arrays, folder / vnode)
    return {
        "definition": canonical_json(WRITTEN.definition).decode(),
        "files": {vnode: str(folder / vnode) for vnode in by_vnode},
        "precision": "int8",
        "rewrites": (),
        "vocabulary": 0,
        "positions": 1024,
    }


class Replica:
    """Passes the frames between the serving processes of a model's stages, as their PNodes do."""

    def __init__(self, children):
        self.children, self.inbox, self.serving_classes = children, SimpleQueue(), set()
        for child in children:
            threading.Thread(target=self._read, args=(child,), daemon=True).start()

    def _read(self, child):
        with suppress(EOFError, ValueError):
            while True:
                self.inbox.put(frames.read(child.stdout))

    def send(self, stage, *frame):
        self.children[stage].stdin.write(frames.pack(*frame))
        self.children[stage].stdin.flush()

    def wait_until_ready(self):
        for _ in self.children:
            while "serving_class" not in (state := json.loads(self.inbox.get(timeout=100)[2])):
                assert "failed" not in state
            self.serving_classes.add(state["serving_class"])

    def request(self, asked, data):
        self.send(0, asked, 1, data)
        while (frame := self.inbox.get(timeout=60))[0] != frames.END:
            kind, number, data = frame
            if kind == frames.PART:
                self.send(number, *frame)
            elif kind == asked and data:
                yield data

    def respond(self, ask):
        chunks = self.request(frames.DATA, to_proto(ask).SerializeToString())
        return [from_proto(Answered.FromString(chunk)) for chunk in chunks]


@contextmanager
def started(settings, *releases):
    layout = layout_of(rewritten(WRITTEN, SERVING), "int8")
    cut = layout.cuts[len(layout.cuts) // 2]
    parts = (layout.vnodes[:cut], layout.vnodes[cut:]) if len(releases) > 1 else ()
    with ExitStack() as stack:
        children = []
        for release in releases:
            environment = os.environ | ({"PYTHONPATH": python_path(release)} if release else {})
            command, pipe = [sys.executable, "-m", PROGRAM, "1"], subprocess.PIPE
            children.append(stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environment)))
            stack.callback(children[-1].kill)
        replica = Replica(children)
        for stage in range(len(releases)):
            replica.send(stage, frames.STATE, 0, json.dumps(settings | {"parts": parts, "part": stage}).encode())
        replica.wait_until_ready()
        yield replica


def test_version_0_4_gives_continues_and_audits_a_response_with_drafts_and_is_a_stage_of_it(settings):
    with started(settings, NEW, OLD) as pipelined:
        chunks = pipelined.respond(ASK)
    assert 0 < chunks[-1].accepted < chunks[-1].drafted
    assert len(pipelined.serving_classes) == 1
    tokens, logprobs = joined(chunks, "tokens"), joined(chunks, "logprobs")
    with started(settings, OLD, NEW) as unpipelined:
        assert joined(unpipelined.respond(ASK), "logprobs") == logprobs
    with started(settings, OLD) as old:
        continued = old.respond(replace(ASK, prompt=(*PROMPT, *tokens[:40]), given=40, no_drafts=True))
        assert joined(continued, "logprobs") == logprobs[40:]
        assert joined(old.respond(ASK), "logprobs") == logprobs
        audit = old.request(frames.AGAIN, ResponseReceipt.of(ASK, "peer", "class", 0, tokens).to_bytes())
        assert [token for chunk in audit for token in json.loads(chunk)] == tokens
