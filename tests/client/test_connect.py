"""Creating and asking, against a network in memory."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dcnr.client.blocking import Client, Run
from dcnr.client.connect import AsyncClient, is_model_file
from dcnr.client.run import AsyncRun
from dcnr.errors import (
    InvalidData,
    InvalidNetwork,
    NoCapacity,
    NotFound,
    ProtocolError,
    Refused,
    UnknownName,
    UsageError,
)
from dcnr.ids import DatasetId, Incarnation, NetworkId, PeerId, SessionId
from dcnr.model import templates
from dcnr.model.builder import Graph
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.dataset import Column, Manifest
from dcnr.model.recipe.recipe import AdamW, Cosine, Recipe
from dcnr.protocol.messages import (
    CreateNetwork,
    CreateSession,
    Descriptor,
    EventRecord,
    Generate,
    Generated,
    GetNetwork,
    GetStatus,
    NetworkCreated,
    NetworkDefinition,
    Refusal,
    SessionCreated,
    SessionInfo,
    SessionList,
    SessionQuery,
    Status,
)
from tests.client.fake import QUICK, FakeNetwork, info, session_record
from tests.model.recipe.test_fit import text

GPT = templates.gpt(layers=1, dim=8, heads=2, vocab=300, context=4)


def ask(fake: FakeNetwork, question: Callable[[AsyncClient], Any]) -> Any:
    async def asking() -> Any:
        async with AsyncClient("here", fake.toolkit(), QUICK) as net:
            return await question(net)

    return asyncio.run(asking())


@pytest.mark.parametrize(
    ("kind", "error"),
    [("NoCapacity", NoCapacity), ("InvalidNetwork", InvalidNetwork), ("os", Refused), ("DoesNotExist", Refused)],
)
def test_a_refusal_raises_the_error_that_it_names(kind: str, error: type[Exception]) -> None:
    fake = FakeNetwork({GetStatus: Refusal(kind=kind, reason="3 GiB missing")})
    with pytest.raises(error, match="3 GiB missing"):
        ask(fake, lambda net: net.status())


def test_an_answer_of_another_kind_is_a_protocol_error() -> None:
    fake = FakeNetwork({GetStatus: NetworkCreated(network=NetworkId("x"))})
    with pytest.raises(ProtocolError, match="GetStatus was answered by NetworkCreated"):
        ask(fake, lambda net: net.status())


def trainable(model: Graph = GPT) -> FakeNetwork:
    return FakeNetwork(
        {
            CreateNetwork: NetworkCreated(network=NetworkId("net-id")),
            CreateSession: SessionCreated(session=SessionId("session-id")),
            GetNetwork: NetworkDefinition(network=NetworkId("net-id"), definition=canonical_json(model.definition())),
        }
    )


def test_a_recipe_that_cannot_be_is_refused_before_anything_is_asked(tmp_path: Path) -> None:
    fake = trainable()
    wrong: Any = "adamw"
    with pytest.raises(UsageError, match=r"optimizer: found 'adamw', expected dcnr\.AdamW"):
        ask(fake, lambda net: net.train(GPT, "books", steps=7, optimizer=wrong))
    assert not fake.asked


def test_training_creates_network_dataset_and_session(tmp_path: Path) -> None:
    text = tmp_path / "book.txt"
    text.write_text("the quick brown fox jumps over the lazy dog\n" * 100)
    fake = trainable()
    seen: list[str] = []
    run = ask(
        fake,
        lambda net: net.train(
            GPT,
            str(text),
            tokenizer="bpe:300",
            steps=7,
            batch_size=4,
            microbatches=2,
            optimizer=AdamW(lr=0.5),
            schedule=Cosine(warmup=3),
            seed=9,
            on_progress=lambda doing, _done, _total: seen.append(doing),
        ),
    )
    assert run.id == "session-id"
    assert list(dict.fromkeys(seen)) == ["reading", "training the tokenizer", "tokenizing", "uploading"]
    created, _, session = fake.asked
    assert isinstance(created, CreateNetwork)
    assert created.definition == canonical_json(GPT.definition())
    assert isinstance(session, CreateSession)
    assert session.network == "net-id"
    assert session.dataset in fake.datasets
    recipe = Recipe.from_bytes(session.recipe)
    assert recipe == Recipe(
        steps=7, batch_size=4, microbatches=2, optimizer=AdamW(lr=0.5), schedule=Cosine(warmup=3), seed=9
    )
    manifest = json.loads(fake.datasets[session.dataset])
    named = {s["sha256"] for split in manifest["splits"].values() for s in split["shards"]["tokens"]}
    assert named | {manifest["tokenizer"]["sha256"]} == {Path(key).stem for key in fake.objects}


def test_a_recipe_that_cannot_be_is_refused_before_anything_is_created() -> None:
    fake = trainable()
    with pytest.raises(UsageError, match=r"batch_size 6 .* 4 microbatches"):
        ask(fake, lambda net: net.train(GPT, "nowhere", steps=1, batch_size=6, microbatches=4))
    assert fake.asked == []


def status(nodes: int) -> Status:
    here = Descriptor(
        peer=PeerId("o"),
        incarnation=Incarnation(boot=1, nonce="n"),
        role="orchestrator",
        addresses=(),
        version_min=1,
        version_max=1,
    )
    return Status(
        descriptor=here, uptime_s=1.0, nodes=nodes, sessions_running=0, sessions=0, store="", resident_bytes=0
    )


def test_training_waits_for_the_first_pnode_of_a_network_that_has_just_started() -> None:
    fake, told = trainable(), list[str]()
    fake.datasets["books"] = text(100).to_bytes()
    refusals = iter(3 * [Refusal(kind="NoCapacity", reason="no PNode is connected")])
    fake.answers[CreateSession] = lambda _: next(refusals, SessionCreated(session=SessionId("session-id")))
    nodes = iter((0, 0, 1))
    fake.answers[GetStatus] = lambda _: status(next(nodes))
    assert ask(fake, lambda net: net.train(GPT, "books", steps=1, told=told.append)).id == "session-id"
    assert told == ["waiting for a PNode, for up to 60 s: none is connected"]


def test_a_network_that_is_too_large_for_the_pnodes_is_refused_without_waiting() -> None:
    fake, told = trainable(), list[str]()
    fake.datasets["books"] = text(100).to_bytes()
    fake.answers |= {CreateSession: Refusal(kind="NoCapacity", reason="3 GiB missing"), GetStatus: status(2)}
    with pytest.raises(NoCapacity, match="3 GiB missing"):
        ask(fake, lambda net: net.train(GPT, "books", steps=1, told=told.append))
    assert told == []


def test_a_node_type_that_only_the_client_knows_needs_a_restart_of_the_network() -> None:
    fake = trainable()
    problems = ("VNode 'a': unknown type: found 'cube', expected 'linear'", "VNode 'b': found no input")
    fake.answers[CreateNetwork] = Refusal(kind="InvalidNetwork", reason="\n".join(problems), reason_code="unknown_type")
    with pytest.raises(InvalidNetwork) as refused:
        ask(fake, lambda net: net.create_network(GPT))
    assert refused.value.problems[:-1] == problems
    assert refused.value.problems[-1].endswith("was installed while the network was running, restart the network")


def test_data_may_be_a_dataset_that_exists() -> None:
    fake = trainable()
    fake.datasets["books"] = text(100).to_bytes()
    ask(fake, lambda net: net.train(GPT, "books", steps=1))
    session = fake.asked[-1]
    assert isinstance(session, CreateSession)
    assert session.dataset == "books"


def test_data_that_is_nothing_is_refused_with_its_name() -> None:
    with pytest.raises(UnknownName, match="'nowhere' is neither a file"):
        ask(trainable(), lambda net: net.train(GPT, "nowhere", steps=1))


def test_a_network_may_be_a_file_or_a_name(tmp_path: Path) -> None:
    from dcnr.model.io.yaml_file import dump_definition

    file = tmp_path / "gpt.yaml"
    file.write_text(dump_definition(GPT.definition()))
    fake = trainable()
    assert ask(fake, lambda net: net.create_network(file)) == "net-id"
    assert isinstance(fake.asked[-1], CreateNetwork)
    fake.answers[GetNetwork] = NetworkDefinition(
        network=NetworkId("found"), definition=canonical_json(GPT.definition())
    )
    assert ask(fake, lambda net: net.create_network("gpt")) == "found"
    other = replace(GPT.definition(), precision="bf16")
    for model in (GPT, file, "gpt"):
        assert ask(fake, lambda net, model=model: net.create_network(model, "bf16")) == "net-id"
        assert fake.asked[-1] == CreateNetwork(definition=canonical_json(other))
    with pytest.raises(InvalidNetwork, match="found 'half', expected one of float32, float64, bf16"):
        ask(fake, lambda net: net.create_network("gpt", "half"))
    with pytest.raises(UsageError, match=r"model file not found: .*missing\.yaml"):
        ask(fake, lambda net: net.create_network("missing.yaml"))


class TestText:
    """Generation finds the session, its tokenizer, and gives whole characters."""

    def network(self, tmp_path: Path, reply: str, tokenizer: str = "bpe:256") -> FakeNetwork:
        from dcnr.compute.datasets.text import load_tokenizer

        text = tmp_path / "book.txt"
        text.write_text("naïve café, naïve café\n" * 200)
        fake = FakeNetwork()
        ask(fake, lambda net: net.add_data(str(text), tokenizer=tokenizer))
        dataset = DatasetId(*fake.datasets)
        ((key, data),) = ((key, data) for key, data in fake.objects.items() if key.endswith(".json"))
        record = session_record(dataset, Path(key).stem)
        tokens = [-1, *load_tokenizer(data).encode(reply)]
        committed = info(session=SessionId("new"), dataset=dataset, record=record, committed_step=4)
        older = info(session=SessionId("old"), dataset=dataset, record=record, committed_step=9)
        running = info(session=SessionId("young"), dataset=dataset, record=record)
        fake.answers[SessionQuery] = SessionList(sessions=(older, committed, running))
        fake.streams = [[Generated(token=t, session=SessionId("new"), step=4, dataset=dataset) for t in tokens]]
        return fake

    def test_pieces_are_whole_characters_of_the_newest_commit(self, tmp_path: Path) -> None:
        fake = self.network(tmp_path, "naïve é")
        with Client("here", fake.toolkit()) as net:
            pieces = list(net.generate("net", "caf", max_tokens=9, temperature=0.0, top_p=0.5, seed=3))
        assert "".join(pieces) == "naïve é"
        assert "\ufffd" not in "".join(pieces)
        request = fake.asked[-1]
        assert isinstance(request, Generate)
        assert (request.target, request.max_tokens, request.temperature, request.top_p, request.seed) == (
            "new",
            9,
            0.0,
            0.5,
            3,
        )
        assert len(request.prompt) == 3

    def test_it_ends_with_the_document(self, tmp_path: Path) -> None:
        fake = self.network(tmp_path, "one two", "bytes")
        replies = fake.streams[0]
        # The first record has no token. Documents of this tokenizer end with the byte 0xFF.
        replies[4] = replace(replies[4], token=0xFF)
        with Client("here", fake.toolkit()) as net:
            assert "".join(net.generate("net", "naïve")) == "one"

    def test_a_special_token_in_a_prompt_is_text(self, tmp_path: Path) -> None:
        """What the tokenizer's file reserves comes from nobody's words; and so it is when the dataset is gone."""
        from dcnr.compute.datasets.text import train_tokenizer

        document = json.loads(train_tokenizer(["naïve café"], 256).to_json())
        document["added_tokens"] = [
            {"id": 256, "content": "<|endoftext|>", "single_word": False, "lstrip": True, "rstrip": True,
             "normalized": False, "special": True}
        ]  # fmt: skip
        (tmp_path / "tokenizer.json").write_text(json.dumps(document))
        fake = self.network(tmp_path, "<|endoftext|>", str(tmp_path / "tokenizer.json"))
        ask(fake, lambda net: net.delete_data(*fake.datasets))
        with Client("here", fake.toolkit()) as net:
            assert "".join(net.generate("net", "naïve <|endoftext|>")) == "<|endoftext|>"
        request = fake.asked[-1]
        assert isinstance(request, Generate)
        assert 256 not in request.prompt
        assert len(request.prompt) == len("naïve <|endoftext|>".encode())

    def test_columns_have_no_text(self) -> None:
        fake = FakeNetwork()
        trained = info(record=session_record(DatasetId("d" * 64), ""), committed_step=4)
        fake.answers[SessionQuery] = SessionList(sessions=(trained,))
        with Client("here", fake.toolkit()) as net, pytest.raises(InvalidData, match="s was trained on columns"):
            list(net.generate("net", "abc"))

    def test_a_session_without_a_commit_has_no_text(self, tmp_path: Path) -> None:
        fake = self.network(tmp_path, "x")
        with pytest.raises(NotFound, match="no checkpoint yet"):
            ask(fake, lambda net: net.newest_commit("young"))
        with pytest.raises(UnknownName, match="no session or trained model 'other'"):
            ask(fake, lambda net: net.newest_commit("other"))


def committed(*ids: str, network: str = "n" * 64, name: str = "net") -> tuple[SessionInfo, ...]:
    return tuple(
        info(session=SessionId(i), network=NetworkId(network), network_name=name, committed_step=1) for i in ids
    )


SESSIONS = (
    *committed("abcd1111", "abcd2222", network="beef" + "0" * 60),
    *committed("dada1111", network="feed" + "0" * 60, name="abcd1"),
)


@pytest.mark.parametrize(
    ("target", "session"),
    [
        ("abcd1111", "abcd1111"),
        ("abcd1111"[:5] + "1", "abcd1111"),
        # A name that somebody chose is that network, whatever begins so.
        ("abcd1", "dada1111"),
        ("beef", "abcd2222"),
        ("net", "abcd2222"),
    ],
)
def test_a_session_is_named_by_its_id_or_a_unique_beginning(target: str, session: str) -> None:
    fake = FakeNetwork({SessionQuery: SessionList(sessions=SESSIONS)})
    assert ask(fake, lambda net: net.newest_commit(target)).session == session


@pytest.mark.parametrize(
    ("target", "error", "said"),
    [
        ("", UnknownName, "no session or trained model ''"),
        ("dad", UnknownName, "trained model 'dad'"),
        ("abcd", UsageError, "'abcd' is ambiguous, several ids begin with it: abcd1111, abcd2222"),
    ],
)
def test_an_ambiguous_name_is_refused(target: str, error: type[Exception], said: str) -> None:
    fake = FakeNetwork({SessionQuery: SessionList(sessions=SESSIONS)})
    with pytest.raises(error, match=said):
        ask(fake, lambda net: net.newest_commit(target))


def test_bytes_that_are_no_text_are_refused() -> None:
    """As Python keeps them in the arguments of a command."""
    fake = FakeNetwork({SessionQuery: SessionList(sessions=SESSIONS)})
    with Client("here", fake.toolkit()) as net:
        with pytest.raises(UsageError, match=r"the prompt 'a\\udcff': found invalid UTF-8 at character 2"):
            list(net.generate("net", "a\udcff"))
        with pytest.raises(UsageError, match="the dataset's name"):
            net.dataset("\udcff")
        with pytest.raises(UsageError, match="the dataset's name"):
            net.delete_data("\udcff")


def test_the_blocking_client_iterates_and_closes() -> None:
    records = [EventRecord(sequence=n, unix_s=0.0, kind="x", session="", data="{}") for n in (1, 2, 3)]
    fake = FakeNetwork(streams=[records])
    with Client("here", fake.toolkit()) as net:
        assert repr(net) == "<Client of the network at here>"
        events = net.events()
        assert next(events) == records[0]
    assert fake.closed == 2
    # Given up before its end, after its client: it must not wait for a loop that is gone.
    events.close()


def test_a_text_that_does_not_fit_the_network_is_not_even_uploaded(tmp_path: Path) -> None:
    text = tmp_path / "book.txt"
    text.write_text(" ".join(str(number * 7919) for number in range(1500)))
    fake = trainable()
    with pytest.raises(UsageError, match=r"bpe:350, trained .* has 3\d\d tokens, .* vocabulary has 300: give .*:300"):
        ask(fake, lambda net: net.train(GPT, str(text), tokenizer="bpe:350", steps=7))
    tiny = templates.gpt(layers=1, dim=8, heads=2, vocab=32, context=4)
    with pytest.raises(UsageError, match=r"has 256 tokens, .* vocabulary has 32: set vocab_size to at least 256"):
        ask(trainable(tiny), lambda net: net.train(tiny, str(text), steps=7))
    with pytest.raises(InvalidData, match="fewer than a batch of 4000"):
        ask(fake, lambda net: net.train(GPT, str(text), steps=7, batch_size=4000, microbatches=1))
    assert fake.objects == {}
    assert fake.datasets == {}


class TestWholeNumbers:
    """In files they are int64, while networks mostly read real numbers."""

    @staticmethod
    def train(data: Any, told: list[str], target: str = "y", cost: str = "mse") -> Manifest:
        from dcnr.client.wiring import TOOLKIT

        graph = Graph("small")
        x = graph.input("x", [2], "float32")
        graph.cost(cost, graph.linear(x, out_dim=1 if cost == "mse" else 2), target=target)
        fake = trainable()
        fake.answers[GetNetwork] = NetworkDefinition(
            network=NetworkId("net-id"), definition=canonical_json(graph.definition())
        )
        toolkit = replace(fake.toolkit(), prepare=TOOLKIT.prepare)

        async def asking() -> None:
            async with AsyncClient("here", toolkit, QUICK) as net:
                await net.train(graph, data, steps=7, batch_size=2, microbatches=1, told=told.append)

        asyncio.run(asking())
        (manifest,) = fake.datasets.values()
        return Manifest.from_bytes(manifest)

    def test_they_become_real_where_the_network_needs_it(self, tmp_path: Path) -> None:
        path = tmp_path / "a.csv"
        path.write_text("x.0,x.1,y.0,z\n" + "".join(f"{n},{1 << n},{n},{n}\n" for n in range(30)))
        told: list[str] = []
        manifest = self.train(str(path), told)
        dtypes = {column.name: column.dtype for column in manifest.stored}
        assert dtypes == {"x": "float32", "y": "float32", "z": "int64"}
        assert told == ["read as: x float32 [2], y float32 [1], as the model needs it"]
        assert self.train({"x": [[1, 2]] * 9, "y": [[1]] * 9}, told).stored[0].dtype == "float32"

    def test_arrays_are_converted_without_a_word_about_the_precision(self) -> None:
        told: list[str] = []
        exact = float(2**24 + 1)
        manifest = self.train({"x": np.full((9, 2), exact), "y": [[0.5]] * 9}, told)
        assert {column.name: column.dtype for column in manifest.stored} == {"x": "float32", "y": "float32"}
        assert told == []
        with pytest.raises(InvalidData, match=r"column 'x': found 16777217, which float32 would round: .* astype\(\)"):
            self.train({"x": np.full((9, 2), 2**24 + 1), "y": [[0.5]] * 9}, told)
        with pytest.raises(InvalidData, match="column 'x': found rows of different shapes, expected equal ones"):
            self.train({"x": [[1.0, 2.0], [1.0]], "y": [[0.5]] * 2}, told)

    def test_an_array_without_a_name_is_refused(self) -> None:
        with pytest.raises(UsageError, match=r"data: found ndarray, expected files or a dict of arrays"):
            self.train(np.ones((9, 2)), [])

    def test_real_numbers_of_files_are_rounded_but_whole_ones_among_them_are_not(self, tmp_path: Path) -> None:
        path = tmp_path / "a.npz"
        np.savez(path, x=np.full((30, 2), 0.1), y=np.full((30, 1), 0.5))
        assert {column.dtype for column in self.train(str(path), []).stored} == {"float32"}
        path = tmp_path / "a.csv"
        path.write_text("x.0,x.1,y.0\n" + "0.5,16777217,3\n1.5,2.5,0.0\n" * 5)
        with pytest.raises(InvalidData, match=r"column 'x': found 16777217, which float32 would round: write"):
            self.train(str(path), [])

    def test_real_labels_become_whole(self, tmp_path: Path) -> None:
        """pandas writes 1.0 where a label was missing once."""
        path = tmp_path / "a.csv"
        path.write_text("x.0,x.1,y\n" + "0.5,1.5,1.0\n1.5,2.5,0.0\n" * 5)
        manifest = self.train(str(path), [], cost="ce_logits")
        assert [column.dtype for column in manifest.stored] == ["float32", "int64"]
        path.write_text("x.0,x.1,y\n" + "0.5,1.5,1.5\n1.5,2.5,0.0\n" * 5)
        with pytest.raises(
            InvalidData, match=r"column 'y': 1\.5 cannot be converted to int64 \(the model needs y int64; "
        ):
            self.train(str(path), [], cost="ce_logits")

    @pytest.mark.parametrize(
        ("labels", "said"),
        [
            ([1, 2, 1], r"contains 2, expected classes from 0 to 1: subtract 1, because classes are numbered from 0"),
            ([0, 1, 7], "contains 7, expected classes from 0 to 1: the model needs at least 8 classes"),
            ([0, 1, -1], "contains -1, expected classes from 0 to 1; targets that do not count are -100"),
        ],
    )
    def test_labels_that_the_network_has_no_class_for_are_refused(self, labels: list[int], said: str) -> None:
        with pytest.raises(InvalidData, match=f"cost 'cost': column 'y' {said}"):
            self.train({"x": [[1, 2]] * 9, "y": labels * 3}, [], cost="ce_logits")
        self.train({"x": [[1, 2]] * 9, "y": [0, 1, -100] * 3}, [], cost="ce_logits")

    def test_none_is_rounded(self, tmp_path: Path) -> None:
        path = tmp_path / "a.csv"
        path.write_text("x.0,x.1,y.0\n1,2,3\n16777217,2,3\n5,6,7\n8,9,1\n")
        with pytest.raises(InvalidData, match=r"column 'x': found 16777217, which float32 would round: write"):
            self.train(str(path), [])

    def test_a_column_that_the_network_names_is_no_index(self, tmp_path: Path) -> None:
        path = tmp_path / "a.csv"
        path.write_text("x.0,x.1,Unnamed: 0\n" + "1.5,2,3\n4,5.5,6\n" * 9)
        manifest = self.train(str(path), [], "Unnamed: 0")
        assert manifest.stored[1] == Column(name="Unnamed: 0", dtype="float32", shape=(1,))


def test_stored_data_are_converted_once_and_only_for_a_recipe_that_can_be() -> None:
    from dcnr.client.wiring import TOOLKIT

    graph = Graph("small")
    graph.cost("mse", graph.linear(graph.input("x", [2], "float32"), out_dim=1), target="y")
    fake = trainable(graph)
    told: list[str] = []
    seen: list[tuple[str, int, int]] = []

    async def asking() -> None:
        async with AsyncClient("here", replace(fake.toolkit(), prepare=TOOLKIT.prepare), QUICK) as net:
            dataset = await net.add_data({"x": [[1, 2]] * 9, "y": [[1]] * 9})

            async def train(eval_every: int = 0) -> None:
                await net.train(
                    graph,
                    dataset,
                    steps=1,
                    batch_size=1,
                    microbatches=1,
                    eval_every=eval_every,
                    told=told.append,
                    on_progress=lambda *progress: seen.append(progress),
                )

            with pytest.raises(UsageError, match="eval_every 1 needs held-out rows"):
                await train(eval_every=1)
            assert (len(fake.datasets), seen) == (1, [])
            await train()
            assert seen == [("converting", 144, 216), ("converting", 216, 216)]
            await train()

    asyncio.run(asking())
    assert (len(fake.datasets), len(seen)) == (2, 2)
    name = "'columns for small, from 000000000000'"
    assert [text.partition("needs it, ")[2] for text in told] == [
        f"in the new dataset {name}",
        f"in the dataset {name}",
    ]
    sessions = [message for message in fake.asked if isinstance(message, CreateSession)]
    assert sessions[0].dataset == sessions[1].dataset == list(fake.datasets)[1]


def test_a_tokenizer_for_columns_is_refused() -> None:
    from dcnr.client.wiring import TOOLKIT

    fake = trainable()
    toolkit = replace(fake.toolkit(), prepare=TOOLKIT.prepare)

    async def asking() -> None:
        async with AsyncClient("here", toolkit, QUICK) as net:
            await net.train(GPT, {"x": [1, 2]}, tokenizer="bytes", steps=7)

    with pytest.raises(UsageError, match="tokenizer must be left out: the data are columns, not text"):
        asyncio.run(asking())
    assert fake.objects == {}


def test_a_tokenizer_for_a_dataset_that_exists_is_refused() -> None:
    with pytest.raises(UsageError, match=r"tokenizer must be left out: dataset .* already has one"):
        ask(trainable(), lambda net: net.train(GPT, "book", tokenizer="bpe:300", steps=7))


def test_training_can_leave_out_files_that_are_no_text(tmp_path: Path) -> None:
    (tmp_path / "book.txt").write_text("the quick brown fox jumps over the lazy dog\n" * 100)
    (tmp_path / "photo.jpg").write_bytes(bytes(range(256)))
    fake, told = trainable(), list[str]()
    ask(fake, lambda net: net.train(GPT, str(tmp_path), steps=1, skip_unreadable=True, told=told.append))
    assert told == ["left out: photo.jpg (cannot be read as text)"]
    with pytest.raises(UsageError, match=r"skip_unreadable must be left out: .book. is no file"):
        ask(fake, lambda net: net.train(GPT, "book", steps=1, skip_unreadable=True))


def test_the_blocking_client_takes_the_arguments_of_the_asynchronous_one() -> None:
    for blocking, awaited in ((Client, AsyncClient), (Run, AsyncRun)):
        for name, method in inspect.getmembers(blocking, inspect.isfunction):
            if not name.startswith("_") and hasattr(awaited, name):
                expected = inspect.signature(getattr(awaited, name)).parameters
                assert inspect.signature(method).parameters == expected, name


@pytest.mark.parametrize("name", ["", ".", "gpt", "openai-community/gpt2"])
def test_what_is_no_file_may_be_a_name(name: str) -> None:
    assert not is_model_file(Path(name))
