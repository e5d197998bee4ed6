"""The field ``validate``, and the state of a response's audit."""

import json

import pytest

from dcnr.completions.outputs import Check
from dcnr.gateway import checks
from tests.gateway.serving import Model
from tests.gateway.test_people import ANA, BEN, CHAT, Orchestrator, gateway

REQUESTS = [("/v1/chat/completions", CHAT), ("/v1/completions", {"prompt": "a"}), ("/v1/responses", {"input": "a"})]


@pytest.mark.parametrize(("path", "body"), REQUESTS)
async def test_only_the_asker_reads_the_check_of_a_recent_response(path, body, monkeypatch):
    monkeypatch.setattr(checks, "RESPONSES_KEPT", 1)
    model = Model(untrusted_peer="p", check=Check("pending"))
    async with gateway(model) as call:
        reply = json.loads((await call(path, body))[1])
        assert reply["check"] == {"id": reply["id"], "result": "pending", "reason": ""}
        model.check.result, route = "wrong", f"/v1/checks/{reply['id']}"
        assert json.loads((await call(route))[1])["result"] == "wrong"
        assert [(await call(route, key=key))[0] for key in (ANA, BEN, "operator", "none")] == [200, 404, 404, 401]
        await call(path, body)
        status, text = await call(route)
        assert (status, json.loads(text)["error"]["code"]) == (404, "check_not_found")


async def test_requests_may_ask_for_validation_and_ballots_always_do():
    model = Model()
    async with gateway(model, Orchestrator(voting=True)) as call:
        for path, body in REQUESTS:
            assert [(await call(path, body | {"validate": value}))[0] for value in (True, False, "x")] == [
                200,
                200,
                400,
            ]
        await call("/api/v1/vote/pair", {"question": "Hi"})
    assert model.validations == ["", "", "", "1", "1"]


def test_a_response_is_only_checked_if_all_its_parts_are():
    parts = [Check(result) for result in ("checked", "unchecked", "pending", "wrong")]
    assert [checks.check_entry("", parts[:end])["result"] for end in (1, 2, 3, 4)] == [one.result for one in parts]
