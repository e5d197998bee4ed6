"""A streaming auditor computes the tokens and cut digests that real pipeline stages have signed."""

import json
import math
import weakref
from dataclasses import replace
from io import BytesIO
from itertools import pairwise
from queue import Empty

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.responses import ResponseReceipt, served_id, wrong_host
from dcnr.community.trust.stages import Pipeline, layout_digest
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.constraints import constraints_feature
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.serving_class import _fixed
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.kernels.target import find_target
from dcnr.compute.qlora.base import FrozenBase
from dcnr.errors import UsageError
from dcnr.ids import sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.lora import INT8_BASE, LoRA, as_unmerged
from dcnr.model.requests import Ask, Constraint, Sampling
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import llama
from dcnr.model.weight_formats import PACKED
from dcnr.pnode.process.serving import load_vocabulary
from dcnr.pnode.workers.serving.audit_loop import AuditLoop
from dcnr.pnode.workers.serving.auditor import Auditor
from dcnr.pnode.workers.serving.lying_stage import LyingStage
from dcnr.pnode.workers.serving.signing_stage import SigningStage
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.keys import PrivateKey, verify
from tests import gguf_releases
from tests.compute.formats.objects import object_of, tensors_of
from tests.compute.inference.test_equal_bits import graph_of

KEYS = [PrivateKey(bytes([number]) * 32) for number in range(3)]
HOSTS = tuple(peer_of(key.key) for key in KEYS)
TOKENIZER = byte_tokenizer().to_json()
VOCABULARY = 256
DIGITS = Constraint(
    grammar="start: /[0-9]{9}/", logit_bias=((55, 1.0),), tokenizer=sha256_of(TOKENIZER), feature=constraints_feature()
)
TEXT = tuple(position * 7 % 61 for position in range(240))
PLAIN = Ask(serving="", token="", prompt=TEXT[:1], max_tokens=5, sampling=Sampling(seed=1), signed=True)
ASKS = (
    replace(PLAIN, prompt=TEXT, max_tokens=36, min_tokens=30, stop=(3,), sampling=Sampling(repetition_penalty=1.2)),
    replace(PLAIN, prompt=(*TEXT[:70], 50), given=1, max_tokens=20, stop=(0,), constraint=DIGITS),
    PLAIN,
)


class Model:
    """A tiny model's files in ``folder``, with its streaming auditor."""

    def __init__(self, name, folder, **settings):
        lora = [LoRA(3)] if "adapter" in name else []
        if name == "gguf adapter":
            self.written = gguf_releases.WRITTEN
        else:
            graph = llama(layers=2, dim=64, heads=2, vocab=300, context=300) if lora else graph_of(name, 300)
            self.written = analyse(graph.definition())
        self.trained = rewritten(self.written, (*TRAINING, *lora))
        self.objects = {
            vnode: object_of({spec.name: _fixed(spec.shape, seed) for seed, spec in enumerate(info.parameters, 9 * at)})
            for at, (vnode, info) in enumerate(self.trained.vnodes.items())
            if info.parameters
        } | (gguf_releases.BASE if self.written.gguf else {})
        self.states = {vnode: sha256_of(data) for vnode, data in self.objects.items()}
        for data in self.objects.values():
            (folder / sha256_of(data)).write_bytes(data)
        self.definition, precision = canonical_json(self.written.definition), "gguf" if self.written.gguf else "int8"
        rewrites = as_unmerged(self.trained.rewrites) if "unmerged" in name else self.trained.rewrites
        self.id = served_id(sha256_of(self.definition), rewrites, self.states, precision)
        self.settings = {
            "rewrites": rewrites,
            "files": {vnode: str(folder / sha256) for vnode, sha256 in self.states.items()},
            "precision": precision,
            "vocabulary": VOCABULARY,
        }
        settings |= self.settings | {"packed_folder": str(folder)}
        self.streamed = StreamedModel(self.written, settings, Backend(target=find_target()))
        self.auditor = Auditor(self.streamed, math.inf)
        self.auditor.vocabulary = load_vocabulary(TOKENIZER, VOCABULARY)

    def responses(self, asks=ASKS, shift=0, liar=None):
        """The receipts of three signing stages, whose cuts are moved by ``shift`` VNodes."""
        vnodes = self.streamed.blocks.vnodes
        ends = len(vnodes) // 3 + shift, 2 * len(vnodes) // 3 + shift, len(vnodes)
        pipeline = Pipeline(
            model=self.id, nonce="", vocabulary=VOCABULARY, hosts=HOSTS, ends=ends, layout=layout_digest(vnodes)
        )
        settings = self.settings | {"parts": [vnodes[a:b] for a, b in pairwise((0, *ends))], "positions": 1024}
        runners = [load(self.written, settings | {"part": part}, self.streamed.backend) for part in range(3)]
        stages = [SigningStage(runner, pipeline, KEYS[runner.stage], verify) for runner in runners]
        if liar is not None:
            stages[liar] = LyingStage(runners[liar], pipeline, KEYS[liar], verify, {"stage": 1})
        first, middle, last = stages
        engine = Engine(
            slots=range(runners[0].slots), kv_tokens=1024, context=300, limits=LIMITS, stateful=runners[0].stateful
        )
        asks = {id: replace(ask, serving=pipeline.id) for id, ask in enumerate(asks)}
        for id, ask in asks.items():
            matcher = ask.constraint and GrammarMatcher(Grammar(self.auditor.vocabulary, ask.constraint.grammar), ask)
            engine.add_request(id, ask, matcher=matcher)
        tokens, signatures = dict.fromkeys(asks, ()), {}
        while engine.ready:
            _, sampled = first.finish(last.run(middle.run(first.start(0, engine.schedule(), asks))))
            for id, chunk in engine.postprocess(sampled):
                tokens[id] += chunk.tokens
                signatures[id] = first.with_statements(id, chunk).signature
        return [
            ResponseReceipt.of(ask, HOSTS[0], "", VOCABULARY, tokens[id]).with_stages(
                pipeline.to_bytes(), signatures[id]
            )
            for id, ask in asks.items()
        ]

    def audited(self, *responses):
        """The auditor's receipt for each response of one batch, or why there is none."""
        audits = [self.auditor.accept(response) for response in responses]
        self.auditor.run(audits)
        return [
            each.failure
            or each.response.audited("auditor", self.streamed.serving_class, VOCABULARY, each.tokens, each.cuts)
            for each in audits
        ]

    def accused(self, *responses):
        pairs = list(zip(responses, self.audited(*responses), strict=True))
        assert all(audit.is_audit_of(response) for response, audit in pairs)
        return [wrong_host(*pair) for pair in pairs]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return Model("merged adapter", tmp_path_factory.mktemp("model"))


@pytest.fixture(scope="module")
def whole(model):
    return [replace(response, stages=None, serving=model.id) for response in model.responses()]


@pytest.mark.trial
@pytest.mark.parametrize(
    "name",
    # With recurrent state and experts; with shared KV and per-layer embeddings.
    [
        "merged adapter",
        "unmerged adapter",
        *(pytest.param(n, marks=pytest.mark.trial) for n in ("gguf adapter", "qwen3.5-moe", "gemma4-e2b")),
    ],
)
def test_an_audit_has_the_bits_of_real_stages(name, tmp_path):
    model = Model(name, tmp_path)
    model.streamed.pack()
    responses = [*model.responses(), *model.responses([PLAIN], shift=2)]
    responses.append(replace(responses[0], stages=None))
    assert len(set(responses[0].tokens)) > 3
    assert model.accused(*responses) == [""] * 5

    # Anybody can report a pipeline of their own, whose cuts apply to the whole batch.
    honest, ends = responses[2], tuple(range(1, len(model.streamed.blocks.vnodes) + 1))
    stages = replace(honest.stages, pipeline=replace(honest.stages.pipeline, ends=ends))
    assert wrong_host(honest, model.audited(honest, replace(honest, stages=stages))[0]) == ""

    # As in test_signed_stages.py, but with quantized weights, experts and sliding windows.
    decoder = model.streamed.decoder(model.streamed.blocks.vnodes[honest.stages.pipeline.ends[0] :], 2, 512)
    rows = [(slot, at, 1) for slot in range(2) for at in range(100)]
    clean = [np.resize(_fixed((997,), 1), (200, *buffer.shape[1:])).astype(np.float32) for buffer in decoder._inputs]
    expected = decoder.step(rows, range(37), clean)[0].tobytes()
    for poison in (3e38, np.inf, np.nan):
        for value in clean:
            value[37:] = poison
        assert decoder.step(rows, range(37), clean)[0].tobytes() == expected


@pytest.mark.trial
def test_an_audit_names_the_wrong_stage(model):
    assert model.accused(*(model.responses([PLAIN], liar=liar)[0] for liar in range(3))) == list(HOSTS)


def test_another_layout_is_refused(model):
    (response,) = model.responses([PLAIN])
    for change in ({"layout": "other"}, {"ends": (1, 2, 999)}):
        stages = replace(response.stages, pipeline=replace(response.stages.pipeline, **change))
        with pytest.raises(UsageError, match="another layout"):
            model.auditor.accept(replace(response, stages=stages))


@pytest.mark.trial
def test_tokens_outside_the_vocabulary_or_the_grammar_are_contradicted(model, whole):
    lies = [replace(one, tokens=(token, *one.tokens[1:])) for one in whole[1:] for token in (-999, 120, 280, 10**30)]
    # The auditor samples "b". After the liar's "a", the only token that the grammar allows is a stop token.
    dead_end = replace(DIGITS, grammar='start: "az" | "bbb"', logit_bias=((98, 100.0),))
    lies.append(replace(whole[2], constraint=dead_end, suppressed=(122,), tokens=(97, 1, 1)))
    assert model.accused(*lies) == [HOSTS[0]] * len(lies)


@pytest.mark.parametrize("grammar", ['start: "az"', 'start: "a" /[^\\s\\S]/'])
def test_tokens_after_a_dead_end_of_the_grammar_are_contradicted(model, grammar):
    """The first stage answers with another grammar, and its first token is right."""
    ask = replace(PLAIN, stop=(122,), constraint=replace(DIGITS, grammar='start: "abc"'))
    (response,) = model.responses([ask])
    lie = replace(response, constraint=replace(DIGITS, grammar=grammar))
    assert model.accused(response, lie, replace(lie, stages=None)) == ["", HOSTS[0], HOSTS[0]]


@pytest.mark.trial
def test_an_invalid_receipt_does_not_end_its_batch(model, whole):
    overflowing = replace(whole[0], suppressed=(10**30,))
    newer = replace(whole[1], constraint=replace(DIGITS, feature="newer"))
    first, second, third = model.audited(overflowing, newer, whole[2])
    assert "too large" in first
    assert "the grammar needs 'newer'" in second
    assert third.tokens == whole[2].tokens


@pytest.mark.trial
def test_one_block_is_in_memory_at_a_time(model, whole, monkeypatch):
    compile, decoders = model.streamed.decoder, []

    def tracked(*arguments):
        assert not any(decoder() for decoder in decoders)
        decoders.append(weakref.ref(decoder := compile(*arguments)))
        return decoder

    monkeypatch.setattr(model.streamed, "decoder", tracked)
    model.audited(*whole)
    assert len(decoders) == 4
    assert not decoders[-1]()


def test_packed_files_keep_the_disk_limit_and_are_repaired(whole, tmp_path):
    model = Model("merged adapter", tmp_path, packed_bytes_most=80_000)
    model.streamed.pack()
    files = {file: file.read_bytes() for file in tmp_path.glob(f"*{PACKED}")}
    assert 40_000 < sum(map(len, files.values())) <= 80_000
    for file, data in files.items():
        file.write_bytes(data[:-5000] + bytes(5000))
    assert model.accused(*whole) == [""] * 3
    assert {file: file.read_bytes() for file in tmp_path.glob(f"*{PACKED}")} == files


@pytest.mark.trial
def test_an_auditor_reads_and_repairs_the_file_of_replicas_and_training(tmp_path):
    model = Model("unmerged adapter", tmp_path)
    model.streamed.pack()
    (file,) = tmp_path.glob(f"*{PACKED}")
    inode, data = file.stat().st_ino, file.read_bytes()
    frozen = {vnode: model.settings["files"][vnode] for vnode in model.trained.frozen}
    FrozenBase.mapped(model.written, rewritten(model.written, (*TRAINING, LoRA(5), INT8_BASE)), frozen)
    settings = model.settings | {"packed_folder": tmp_path, "parts": (), "part": 0, "positions": 64}
    for release in ({}, {"rewrites": (), "files": frozen}):
        load(model.written, settings | release, model.streamed.backend)
    model.streamed.pack()
    assert [path.stat().st_ino for path in tmp_path.glob(f"*{PACKED}")] == [inode]
    with file.open("r+b") as damaged:
        damaged.seek(len(data) // 2)
        damaged.write(bytes(5000))
    assert model.accused(*model.responses([PLAIN])) == [""]
    assert [path.read_bytes() for path in tmp_path.glob(f"*{PACKED}")] == [data]


def test_rows_are_merged_with_the_bits_of_the_whole_layer(model):
    weights = StoredWeights(model.trained, model.objects)
    for layer, adapter in model.trained.adapters.items():
        merged = adapter.merged(tensors_of(model.objects[layer]), tensors_of(model.objects[adapter.vnode]))
        for name, matrix in merged.items():
            rows = (weights[f"{layer}.{name}"][at : at + 23].tobytes() for at in range(0, len(matrix), 23))
            assert b"".join(rows) == matrix.tobytes()


class Inbox:
    """Frames that arrive at once, and ``later`` ones that arrive during the first batch."""

    def __init__(self, first, later=()):
        self.frames, self.later = list(first), list(later)

    def empty(self):
        return not self.frames

    def get(self, timeout=None):
        if self.frames:
            return self.frames.pop(0)
        if timeout is None:
            raise EOFError
        self.frames, self.later = self.later, []
        raise Empty


def transcript(model, inbox, tokens=1024):
    """The sizes of the loop's batches, its keepalives, and the ends of its audits."""
    out, lines = BytesIO(), []
    settings = {"parser_bytes": 0, "cache_bytes": tokens * model.streamed.blocks.token_bytes()}
    with pytest.raises(EOFError):
        AuditLoop(model.streamed, frames.Pipes(inbox=inbox, out=out), settings, load_vocabulary).run()
    out.seek(0)
    while out.tell() < len(out.getvalue()):
        kind, id, data = frames.read(out)
        if kind == frames.STATE and (count := json.loads(data).get("open")):
            lines.append(f"batch of {count}")
        elif kind in (frames.END, frames.ALIVE):
            lines.append(data.decode() or id or "alive")
    return lines


def test_waiting_audits_are_batched_within_the_memory(model, whole):
    waiting = [(frames.TOKENIZER, 0, TOKENIZER), *((frames.AGAIN, id, r.to_bytes()) for id, r in enumerate(whole, 1))]
    assert transcript(model, Inbox(waiting, [(frames.ALIVE, 0, b"")])) == ["batch of 3", "alive", 1, 2, 3]
    refusal, *rest = transcript(model, Inbox(waiting), tokens=128)
    assert "too little memory" in refusal
    assert rest == ["batch of 1", 2, "batch of 1", 3]
