"""Citations as ``url_citation`` annotations, and the sources for Open WebUI."""

from dataclasses import replace

import pytest

from dcnr.documents.content.passages import Passage
from dcnr.gateway.answers.corrections.lookup import Correction, Corrections
from tests.gateway.answers.store import CLUB
from tests.gateway.member import QUESTION, ask, events, member, user
from tests.gateway.serving import Model

MODEL = "current+documents"
ANSWER = "The 🏊 pool opens at 7. A ticket costs 4 euros."
CITED = "The 🏊 pool opens at 7. [1] A ticket costs 4 euros. [1]"
URL = f"https://chat.example.org/#/documents/{Passage(title='', text=CLUB['pool']).id}"
CITATIONS = [{"start_index": start, "end_index": start + 3, "title": "pool", "url": URL} for start in (23, 51)]
IN_CHATS = [{"type": "url_citation", "url_citation": citation} for citation in CITATIONS]
IN_RESPONSES = [{"type": "url_citation", **citation} for citation in CITATIONS]


def model():
    return Model(says=ANSWER, context=4000)


async def test_every_choice_and_form_of_response_has_annotations():
    async with member(model()) as client:
        whole = await ask(client, user(QUESTION), n=2, guess=True)
        chunks = await events(client, "/v1/chat/completions", messages=user(QUESTION), n=2, guess=True)
        response = await client.call("/v1/responses", model=MODEL, input=QUESTION, guess=True)
        created, *later = await events(client, "/v1/responses", input=QUESTION, guess=True)
    for choice in whole["choices"]:
        assert (choice["message"]["content"], choice["message"]["annotations"]) == (CITED, IN_CHATS)
    streamed = [chunk["choices"][0] for chunk in chunks if "annotations" in chunk["choices"][0]["delta"]]
    assert sorted((choice["index"], choice["delta"]["annotations"]) for choice in streamed) == [
        (0, IN_CHATS),
        (1, IN_CHATS),
    ]
    assert [event["annotation"] for event in later if "annotation" in event] == IN_RESPONSES
    for finished in (response, later[-1]["response"]):
        assert finished["output"][0]["content"][0]["annotations"] == IN_RESPONSES

    assert [reply for reply in (whole, response, *chunks, *later) if "event" in reply] == chunks[:1]
    assert created["event"] == chunks[0]["event"]
    shown = created["event"]["data"]
    assert shown["document"] == [source["excerpt"] for source in whole["sources"]]
    assert shown["metadata"][0] == {"source": URL, "name": "pool", "external": True}


async def test_a_correction_is_annotated_except_for_code_links_and_unknown_numbers(monkeypatch):
    text = "At 7 [2], [1, 2] or [2][1]. Not `a [1]`, [0], [3], [2025], [1](https://example.org)\n```\n[1]\n```"

    async def find(self, messages, sources):
        other = replace(sources[0], passage=Passage(title="Spa", heading="Hours", text="It opens at 7."))
        return Correction("c", "When?", text, "2025-01-02", (sources[0], other))

    monkeypatch.setattr(Corrections, "find", find)
    async with member(Model(says="[1]", context=4000)) as client:
        corrected = await ask(client, user(QUESTION))
        verbatim = await ask(client, user(QUESTION), logprobs=True)
    citations = [annotation["url_citation"] for annotation in corrected["choices"][0]["message"]["annotations"]]
    assert [(text[citation["start_index"] : citation["end_index"]], citation["title"]) for citation in citations] == [
        ("[2]", "Spa · Hours"),
        ("[1, 2]", "pool"),
        ("[1, 2]", "Spa · Hours"),
        ("[2]", "Spa · Hours"),
        ("[1]", "pool"),
    ]
    assert verbatim["choices"][0]["message"] == {"role": "assistant", "content": "[1]", "refusal": None}


@pytest.mark.trial
async def test_openai_accumulates_the_annotations():
    explain = {"model": MODEL, "extra_body": {"guess": True}}
    async with member(model()) as person, person.official() as client:
        async with client.chat.completions.stream(messages=user(QUESTION), n=2, **explain) as chunks:
            completion = await chunks.get_final_completion()
        async with client.responses.stream(input=QUESTION, **explain) as stream:
            added = [event async for event in stream if event.type == "response.output_text.annotation.added"]
            response = await stream.get_final_response()
    for choice in completion.choices:
        assert [annotation.to_dict() for annotation in choice.message.annotations] == IN_CHATS
    assert [annotation.to_dict() for annotation in response.output[0].content[0].annotations] == IN_RESPONSES
    assert [type(event).model_validate(event.to_dict()).annotation_index for event in added] == [0, 1]
