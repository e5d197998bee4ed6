"""``dcnr bench serve --only sampling`` and ``gpu-question``: what DCNR adds to the time of a GPU, which :mod:`.simulated_gpu` simulates."""

from __future__ import annotations

import json
import math
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Any, Final

import numpy as np

from dcnr.client.evaluation.documents import Questioner
from dcnr.compute.formats.importing import ModelDescription, weight_object
from dcnr.compute.llama_cpp.admission import RACE_VARIABLE
from dcnr.compute.llama_cpp.process import PROGRAM_VARIABLE
from dcnr.devtools.bench.documents_questions import Question, QuestionSet
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress
from dcnr.devtools.bench.serve_gpu_network import Reply, accepted_drafts, ask, await_gpu, gpu_network
from dcnr.devtools.bench.serve_load import NAME
from dcnr.devtools.bench.serve_models import BenchModel, random_model
from dcnr.devtools.bench.simulated_gpu import SPEEDS_VARIABLE, SimulatedGpu
from dcnr.devtools.bench.versions import RunningVersion
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import TRAINING, rewritten

VOCABULARY: Final = 128_000
SAMPLING_GOAL_PER_S, FIRST_TOKEN_GOAL_S = 300, 1.5
RTX_3070: Final = 2403.0, 73.0
"""Tokens per second of prefill and decoding with llama.cpp, as XiongjieDai has published them for Llama 3 8B in Q4_K_M."""
SMALL: Final = {
    "hidden_size": 64,
    "intermediate_size": 64,
    "num_hidden_layers": 1,
    "num_attention_heads": 1,
    "num_key_value_heads": 1,
}
_SAMPLING: Final = {"temperature": 0.6, "top_p": 0.95}
"""SmolLM3's defaults. With them, the likeliest token has a probability of about one half, and top-p keeps about 50."""
SAMPLED_TOKENS, _ANSWER_TOKENS = 1000, 16
_CONTEXT: Final = 4096


class ConstantModel(ModelDescription):
    """A model whose logits follow Zipf's law whatever it reads. Implements :class:`~dcnr.client.ports.Pretrained`.

    Its layers add nothing, and each row of its tied embedding repeats that token's logit, so the last norm makes all rows equal."""

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        # The likeliest tokens are words in the second half of the vocabulary, so no response ends early.
        halves = np.arange(VOCABULARY, 0, -1).reshape(2, -1)
        logits = 1 + np.log(VOCABULARY / np.random.default_rng(0).permuted(halves, axis=1).reshape(-1, 1))
        for vnode, info in rewritten(analyse(self.definition), TRAINING).vnodes.items():
            arrays = {}
            for spec in sorted(info.parameters, key=lambda spec: spec.name):
                value = logits if vnode == "embedder" else 1 / spec.shape[0] if len(spec.shape) == 1 else 0
                arrays[spec.name] = np.full(spec.shape, value, "<f2")
            if arrays:
                yield vnode, weight_object(arrays)


def constant_model(text_model: BenchModel, sizes: Mapping[str, Any]) -> ConstantModel:
    """Returns a model of these ``sizes``, with the chat template of ``text_model`` and its tokenizer, which is filled up with words."""
    tokenizer = json.loads(text_model.pretrained.tokenizer)
    words = tokenizer["model"]["vocab"]
    words |= {token["content"]: token["id"] for token in tokenizer["added_tokens"]}
    words |= {f"Ġword{id}": id for id in range(len(words), VOCABULARY)}
    shape = {"model_type": "llama", "tie_word_embeddings": True, "max_position_embeddings": _CONTEXT}
    return ConstantModel(
        definition=random_model({**shape, **sizes, "vocab_size": VOCABULARY}, context=_CONTEXT).pretrained.definition,
        tokenizer=json.dumps(tokenizer).encode(),
        chat_template=text_model.pretrained.chat_template,
    )


def _simulating(speeds: Sequence[float]) -> dict[str, str]:
    return {PROGRAM_VARIABLE: SimulatedGpu.__module__, SPEEDS_VARIABLE: ",".join(map(str, speeds))}


def sampling(model: ConstantModel, rounds: int) -> Iterator[Figure]:
    """Yields the tokens per second of one streamed chat whose decoder takes no time. A token from an accepted draft does not count."""
    speeds: dict[str, list[int]] = {"without_drafts": [], "all_tokens": []}
    with Testbed() as bed:
        local = gpu_network(bed, 1, _simulating((math.inf, math.inf)) | {RACE_VARIABLE: "0"})
        bed.client(local).add_release(model, NAME)
        await_gpu(local)
        request = {"messages": [{"role": "user", "content": "Hello"}], "max_tokens": SAMPLED_TOKENS, **_SAMPLING}
        for _ in progress(rounds):
            accepted, started_at = accepted_drafts(local), time.perf_counter()
            reply = ask(local.gateways[0].address, "/v1/chat/completions", **request)
            seconds, tokens = time.perf_counter() - started_at, reply.members["usage"]["completion_tokens"]
            if not reply.is_from_gpu:
                raise ComputeError("the CPU has answered, expected the simulated GPU")
            speeds["all_tokens"].append(round(tokens / seconds))
            speeds["without_drafts"].append(round((tokens - (accepted_drafts(local) - accepted)) / seconds))
    against = f"one sequence through PNode and gateway, from {VOCABULARY:,} logits with temperature and top-p"
    value = median(speeds["without_drafts"])
    yield figure("sampled_tokens", value, "tokens/s", against, speeds, at_least=SAMPLING_GOAL_PER_S)


def first_token(model: ConstantModel, club: QuestionSet, rounds: int, *, encoder: bool = True) -> Iterator[Figure]:
    """Yields the time to the first token of ``rounds`` questions on a CPU's PNode, and of the others after one with a GPU has joined."""
    questions = [question for question in club.questions if question.needs and len(question.messages) == 1]
    with Testbed() as bed:
        local = gpu_network(bed, 2, _simulating(RTX_3070))
        gateway = local.gateways[0]
        local.pnodes[0].request_stop()
        local.pnodes[0].reap(None)
        bed.client(local).add_release(model, NAME)
        adding = "documents", "add", club.documents, *(["--yes"] if encoder else [])
        RunningVersion(local.address, gateway.address, os.environ).run(*adding)
        state = Questioner(gateway.address, NAME).prepare()
        yield _first_tokens("cpu", _pointed_answers(gateway.address, questions[:rounds]), **state)
        joined_at = time.monotonic()
        local.start_pnode(0)
        state |= {"device": await_gpu(local), "after_joining_s": round(time.monotonic() - joined_at)}
        replies = _pointed_answers(gateway.address, questions[rounds:])
        yield _first_tokens("gpu", replies, at_most=FIRST_TOKEN_GOAL_S, **state)


def _pointed_answers(address: str, questions: Sequence[Question]) -> list[Reply]:
    """Asks as the chat page does. Returns the answers whose quotes the model has chosen."""
    replies = []
    for number in progress(len(questions), "question {}"):
        fields = {"messages": questions[number].messages, "max_tokens": _ANSWER_TOKENS, "search_documents": True}
        reply = ask(address, "/v1/chat/completions", **fields, **_SAMPLING)
        if not reply.members["generated"] and reply.members["system_fingerprint"]:
            replies.append(reply)
    if not replies:
        raise ComputeError("the model has chosen no quote")
    return replies


def _first_tokens(name: str, replies: Sequence[Reply], **more: Any) -> Figure:
    seconds = [round(reply.first_token_s, 3) for reply in replies]
    on_gpu = sum(reply.is_from_gpu for reply in replies)
    against = f"the median of {len(replies)} questions with documents, with search and pointer"
    return figure(
        f"first_token_with_{name}", median(seconds), "s", against, {"seconds": seconds}, answers_of_gpu=on_gpu, **more
    )
