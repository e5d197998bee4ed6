"""The privacy with which a gateway sends each kind of request to its model."""

from dataclasses import dataclass, replace
from unittest.mock import AsyncMock

import pytest

from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, TRUSTED_DATA, Audience
from dcnr.errors import Unavailable
from dcnr.gateway.answers.corrections.lookup import Correction, Corrections
from dcnr.protocol import messages as m
from tests.gateway.answers.store import Store
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, CHAT, KEYED, Orchestrator, Watched, gateway

HERS, OPENED, OPEN_TO_ALL = (replace(privacy, person=ANA) for privacy in (TRUSTED_DATA, COMMUNITY_DATA, PUBLIC_DATA))


@dataclass(kw_only=True)
class Club(Orchestrator):
    charter: Audience = Audience.TRUSTED
    opened: bool = False

    async def expect(self, message, kind):
        reply = await super().expect(message, kind)
        if not isinstance(reply, m.PersonList):
            return reply
        questions = m.Privacy(audience=Audience.MEMBERS if self.opened else self.charter)
        return replace(reply, people=tuple(replace(one, questions=questions) for one in reply.people))

    async def document(self, message):
        self.opened = getattr(message, "opened", self.opened)
        rules = {"community": "Club", "charter_audience": self.charter, "opened_questions": self.opened}
        return await super().document(message) | rules


async def test_a_person_opens_and_closes_her_questions_and_only_a_caller_without_a_person_can_widen_one_request():
    model = Model()
    async with gateway(model, Club()) as call:

        async def privacy(key=ANA, path="/v1/chat/completions", **fields):
            assert (await call(path, CHAT | fields, key))[0] == 200
            return model.privacies.pop()

        assert [await privacy(), await privacy(audience="public")] == [HERS, HERS]
        assert [await privacy("operator"), await privacy("operator", audience="public")] == [TRUSTED_DATA, PUBLIC_DATA]
        assert (await call("/v1/chat/completions", CHAT | {"audience": "all"}))[0] == 400
        await call("/api/v1/me/questions", {"opened": True})
        assert [await privacy(), await privacy(audience="trusted")] == [OPENED, HERS]
        assert await privacy(path="/v1/completions", prompt="a") == OPENED
        assert await privacy(path="/v1/responses", input="a") == OPENED
        await call("/api/v1/me/questions", {"opened": False})
        assert await privacy() == HERS


@pytest.mark.parametrize(("trusted_documents", "expected"), [(False, OPENED), (True, TRUSTED_DATA)])
async def test_a_conversation_is_as_private_as_the_documents_and_a_ballot_stays_on_trusted_machines(
    trusted_documents, expected
):
    model, store = Model(context=1000), Store(pool="The pool opens at seven.")
    store.trusted_only = trusted_documents
    async with gateway(model, Club(charter=Audience.PUBLIC, store=store)) as call:
        for fields in (
            {},
            {"search_documents": True},
            {"community_prompt": True},
        ):  # The last may quote earlier answers.
            assert (await call("/v1/chat/completions", CHAT | fields))[0] == 200
        assert model.privacies == [OPEN_TO_ALL, expected, expected]
        model.privacies.clear()
        assert (await call("/api/v1/vote/pair", {"question": "When does the pool open?"}))[0] == 200
        assert model.privacies == [TRUSTED_DATA] * 2


@pytest.mark.parametrize(("error", "expected"), [(None, OPEN_TO_ALL), (Unavailable("it restarts"), TRUSTED_DATA)])
@pytest.mark.parametrize("field", ["search_documents", "community_prompt"])
async def test_a_conversation_may_quote_documents_until_an_orchestrator_says_that_there_are_none(
    field, error, expected
):
    model, store = Model(context=1000), Store()
    store.error = error
    async with gateway(model, Club(charter=Audience.PUBLIC, store=store)) as call:
        assert (await call("/v1/chat/completions", CHAT | {field: True}))[0] == 200
    assert model.privacies == [expected]


@pytest.mark.parametrize("field", ["search_documents", "community_prompt"])
async def test_a_conversation_may_quote_a_correction_also_without_documents_and_after_its_withdrawal(field):
    model, store = Model(context=1000), Store()
    store.corrections.append(
        m.CorrectionInfo(id="c", number=1, unix_s=0, question="Safe?", answer="4711", passages=(), spans=b"[]")
    )
    async with gateway(model, Club(charter=Audience.PUBLIC, store=store)) as call:
        assert (await call("/v1/chat/completions", CHAT | {field: True}))[0] == 200
        store.corrections.clear()
        assert (await call("/v1/chat/completions", CHAT | {field: True}))[0] == 200
    assert model.privacies == [OPENED] * 2


async def test_a_correction_stays_private_in_its_confirmation_also_without_documents(monkeypatch):
    similar = Correction("c", "When is the pool open?", "At noon.", "2025-01-02", (), is_doubtful=True)
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=similar))
    model = Model(context=1000, points="X")
    async with gateway(model, Club(charter=Audience.PUBLIC, store=Store())) as call:
        assert (await call("/v1/chat/completions", CHAT | {"search_documents": True}))[0] == 200
    assert ("At noon." in model.pointed[0], model.privacies) == (True, [OPENED, OPEN_TO_ALL])


@pytest.mark.trial
async def test_the_page_says_who_reads_before_the_first_question_and_has_the_switch():
    club = Club()
    async with served(Model(), KEYED, Watched(), club) as url, browser() as page:
        await page.goto(f"{url}/#key={ANA}")
        await shows(page, "Only the community's trusted machines, and your own")
        await page.get_by_role("button", name="Settings").click()
        await page.get_by_label("Let other members' machines answer me too").click()
        await shows(page, "The machines of other members may compute the answers")
        assert club.opened
        club.opened, club.charter = False, Audience.PUBLIC
        await page.reload()
        await shows(page, "anybody's machine may compute the answers")
