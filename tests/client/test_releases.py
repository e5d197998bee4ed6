"""What a client asks when a user names a release, a session or a model."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.client.connect import AsyncClient
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.errors import NotFound, UnknownName, UsageError
from dcnr.ids import SessionId, Sha256, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.templates import gpt, mlp
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import InitialCheckpoint
from dcnr.protocol.session.release import Release
from tests.client.fake import QUICK, FakeNetwork, info
from tests.client.test_run import stored_session
from tests.protocol.session.test_release import RELEASE
from tests.records import RECORD

ENTRY = m.ReleaseEntry(description=RELEASE.to_bytes(), added_unix_s=1.0, promoted=True, current=True)
MADE = m.ReleaseProgress(done_bytes=9, size_bytes=9, releases=(ENTRY,))


def ask(fake: FakeNetwork, work: Any) -> Any:
    async def run() -> Any:
        async with AsyncClient("o:1", fake.toolkit()) as client:
            client.limits = QUICK
            return await work(client)

    return asyncio.run(run())


@pytest.mark.parametrize(("source", "step"), [("s", 7), ("s@3", 3)])
def test_a_promoted_checkpoint_is_named_by_its_step(source: str, step: int) -> None:
    """So a repeated request means the same one, although the session goes on."""
    sessions = m.SessionList(sessions=(info(committed_step=7),))
    fake = FakeNetwork({m.SessionQuery: sessions}, [[replace(MADE, releases=()), MADE]])
    told: list[tuple[str, int, int]] = []
    found = ask(fake, lambda net: net.promote(source, "mine", lambda *progress: told.append(progress)))
    assert (found.release, found.id, found.current) == (RELEASE, RELEASE.id, True)
    assert fake.asked[-1] == m.PromoteSession(session="s", step=step, release="mine")
    assert told == [("copying", 9, 9)] * 2


def test_the_name_of_a_model_means_its_newest_checkpoint() -> None:
    def sessions(asked: m.SessionQuery) -> m.SessionList:
        if asked.session:
            raise UnknownName("unknown session")
        return m.SessionList(sessions=(info(network_name="gpt", committed_step=7),))

    fake = FakeNetwork({m.SessionQuery: sessions}, [[MADE]])
    ask(fake, lambda net: net.promote("gpt", "mine"))
    assert fake.asked[-1] == m.PromoteSession(session="s", step=7, release="mine")


def test_a_new_release_needs_a_name() -> None:
    answers: dict[Any, Any] = {
        m.ListReleases: UnknownName("unknown release"),
        m.SessionQuery: lambda asked: m.SessionList(sessions=(info(),) if asked.session == "tuned" else ()),
    }
    for source in ("tuned", "tuned@3"):
        with pytest.raises(UsageError, match=f"name is missing: '{source}' is a session"):
            ask(FakeNetwork(answers), lambda net, source=source: net.promote(source))
    with pytest.raises(UnknownName, match="there is no release or session 'other'"):
        ask(FakeNetwork(answers), lambda net: net.promote("other"))


def test_the_name_of_another_release_is_refused_before_weights_are_uploaded() -> None:
    definition = mlp(3, [4], 2).definition()
    answers: dict[Any, Any] = {
        m.CreateNetwork: m.NetworkCreated(network=analyse(definition).id),
        m.PrepareRelease: m.ReleasePrepared(token="t"),
        m.ListReleases: m.ReleaseList(releases=(ENTRY,)),
    }
    pretrained = SimpleNamespace(
        definition=definition, origin={}, tokenizer=b"", size_bytes=1, weights=lambda: [(VNodeId("v"), b"other")]
    )
    fake = FakeNetwork(answers)
    with pytest.raises(UsageError, match="is the name of a release, choose another one"):
        ask(fake, lambda net: net.add_release(pretrained, RELEASE.name))
    assert fake.objects == {}


def test_a_release_knows_how_many_tokens_its_tokenizer_has() -> None:
    """Published models may have more, which must never be drawn."""
    definition = gpt(layers=1, dim=8, heads=2, vocab=300, context=4).definition()
    pretrained = SimpleNamespace(
        definition=definition,
        origin={},
        tokenizer=byte_tokenizer().to_json(),
        size_bytes=0,
        weights=lambda: [],
        chat_template="",
        generation={},
        licence="",
    )
    fake = FakeNetwork(
        {
            m.CreateNetwork: m.NetworkCreated(network=analyse(definition).id),
            m.PrepareRelease: m.ReleasePrepared(token="t"),
            m.ListReleases: UnknownName("unknown release"),
        },
        [[MADE]],
    )
    ask(fake, lambda net: net.add_release(pretrained, "padded"))
    tokenizer = Release.from_bytes(fake.asked[-1].description).tokenizer
    assert tokenizer is not None
    assert tokenizer.vocab == 256


def test_a_release_is_shown_in_a_line() -> None:
    (found,) = ask(FakeNetwork({m.ListReleases: m.ReleaseList(releases=(ENTRY,))}), lambda net: net.releases())
    assert repr(found) == f"<release {RELEASE.name!r} of model {RELEASE.network_name!r}, 0.0 MiB, current>"


def test_what_cannot_be_promoted_is_refused() -> None:
    with pytest.raises(UsageError, match="SESSION@STEP"):
        ask(FakeNetwork(), lambda net: net.promote("s@x", "mine"))
    with pytest.raises(NotFound, match="no checkpoint yet"):
        ask(FakeNetwork({m.SessionQuery: m.SessionList(sessions=(info(),))}), lambda net: net.promote("s", "mine"))


def test_a_rollback_names_the_release_that_it_leaves() -> None:
    """So a repeated request does not go back twice."""
    answers: dict[Any, Any] = {
        m.ListReleases: m.ReleaseList(releases=(ENTRY,)),
        m.RollBackModel: m.ReleaseList(releases=()),
    }
    fake = FakeNetwork(answers)
    assert ask(fake, lambda net: net.roll_back("gpt", force=True)) is None
    assert fake.asked[-1] == m.RollBackModel(model="gpt", release=RELEASE.id, force=True)
    with pytest.raises(UnknownName, match="no release of a model 'other' is promoted"):
        ask(fake, lambda net: net.roll_back("other"))


def test_the_weights_of_a_session_have_the_defaults_of_the_release_where_it_all_began() -> None:
    """Session `s` continues the weights of session `t`, which began with the release."""
    fake, _ = stored_session()
    begins = {"s": InitialCheckpoint(session=SessionId("t"), step=1, manifest=Sha256("m")), "t": RELEASE.source}
    fake.answers |= {
        m.SessionQuery: lambda asked: m.SessionList(
            sessions=(info(session=asked.session, record=replace(RECORD, init=begins[asked.session]).to_bytes()),)
        ),
        m.ListReleases: lambda asked: m.ReleaseList(releases=(ENTRY,) if asked.name == RELEASE.id else ()),
    }
    assert ask(fake, lambda net: net.weights("s@5")).generation == RELEASE.generation


def test_text_comes_from_a_release_if_there_is_no_session() -> None:
    answers: dict[Any, Any] = {
        m.SessionQuery: m.SessionList(sessions=()),
        m.ListReleases: lambda asked: (
            m.ReleaseList(releases=(ENTRY,)) if asked.name == "owner/name" else UnknownName("?")
        ),
    }
    assert ask(FakeNetwork(answers), lambda net: net.trained("owner/name")).id == RELEASE.id
    with pytest.raises(UnknownName, match="there is no session or trained model 'other'"):
        ask(FakeNetwork(answers), lambda net: net.trained("other"))
