"""Structured output and tools through a real network, and ``dcnr serve``."""

import json
import os
import re
import signal
import subprocess
import urllib.error
from typing import Literal

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import hub_server, small_qwen3
from tests.compute.formats.conftest import _imported
from tests.e2e.forked_command import start_command
from tests.e2e.test_gateway import ask
from tests.other_account import as_other_account
from tests.schemas import validate
from tests.tool_templates import HERMES, WEATHER

pytestmark = pytest.mark.trial


CHAT = "/v1/chat/completions"
HELLO = [{"role": "user", "content": "Hi"}]


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    """Has the release ``random``, with tools in its template."""
    folder = tmp_path_factory.mktemp("applications")
    with LocalNetwork(folder / "network", 1, gateway=("--listen", "127.0.0.1:0")) as network:
        with dcnr.connect(network.address) as net:
            net.add_release(read_pretrained(small_qwen3.write(folder / "random", HERMES)), name="random")
        yield network


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("method", ["json_schema", "function_calling"])
def test_random_weights_give_langchain_valid_objects(local, method):
    class Trip(_imported("pydantic").BaseModel, extra="forbid"):
        city: Literal["Oslo", "Köln"]
        sunny: bool

    address = f"http://{local.gateways[0].address}/v1"
    chat = _imported("langchain_openai").ChatOpenAI(
        model="random", base_url=address, api_key="none", reasoning_effort="none", seed=1
    )
    assert isinstance(chat.with_structured_output(Trip, method=method).invoke("Where?"), Trip)


def test_logit_bias_and_a_refusal_of_the_replica_reach_the_client(local):
    address, body = local.gateways[0].address, {"model": "random", "messages": HELLO, "max_tokens": 3}
    (token,) = ask(address, "/tokenize", model="random", prompt="q")["tokens"]
    assert ask(address, CHAT, **body, logit_bias={token: 100})["choices"][0]["message"]["content"] == "qqq"
    endless = {"type": "array", "minItems": 1, "items": {"$ref": "#/$defs/a"}, "$defs": {"a": {"$ref": "#/$defs/a"}}}
    body |= {
        "max_tokens": 99,
        "reasoning_effort": "none",
        "response_format": {"type": "json_schema", "schema": endless},
    }
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask(address, CHAT, **body)
    with refused.value as response:
        assert (response.code, "cannot be constrained" in json.load(response)["error"]["message"]) == (400, True)


@pytest.mark.trial(long=True)
def test_a_model_learns_to_call_a_tool_by_itself(local):
    tools = [{"type": "function", "function": {"name": "rain"}}]
    made = {"id": "call_1", "type": "function", "function": {"name": "rain", "arguments": '{"days": 2}'}}
    question, result = {"role": "user", "content": "Rain?"}, {"role": "tool", "tool_call_id": "call_1", "content": "7"}
    talks = (
        [question, {"role": "assistant", "tool_calls": [made]}, result, {"role": "assistant", "content": "Yes."}],
        [*HELLO, {"role": "assistant", "content": "Hello."}],
    )
    with dcnr.connect(local.address) as net:
        data = net.add_data([{"messages": talk, "tools": tools} for talk in talks] * 4, like="random", split=0)
        run = net.train("random", data=data, steps=200, batch_size=4, microbatches=1, optimizer=dcnr.AdamW(lr=1e-2))
        run.wait()

    def answer(*messages):
        body = {"model": run.id, "messages": messages, "tools": tools, "temperature": 0}
        return ask(local.gateways[0].address, CHAT, **body)["choices"][0]["message"]

    calling = answer(question)
    assert [one["function"] for one in calling["tool_calls"]] == [made["function"]]
    assert [answer(question, calling, result)["content"], answer(*HELLO)["content"]] == ["Yes.", "Hello."]


def test_serve_downloads_nothing_without_a_question_and_reports_a_taken_port_first(local, tmp_path, monkeypatch):
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.add("small/talker", small_qwen3.write(tmp_path / "model"))
        for port, said in (("0", "--yes"), (local.gateways[0].address.rpartition(":")[2], "cannot listen")):
            result = CliRunner().invoke(app, ["serve", "small/talker", "--port", port, "--network", local.address])
            assert (bool(result.exit_code), said in result.stderr) == (True, True), result.output


def test_serve_starts_a_network_prints_its_address_and_ends_both(tmp_path):
    folder = small_qwen3.write(tmp_path / "talker", HERMES)
    environment = {name: value for name, value in os.environ.items() if name != "DCNR_NETWORK"}
    with start_command(
        *("serve", folder, "--port", "0"),
        env=environment | {"XDG_STATE_HOME": str(tmp_path / "state")},
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            address = re.fullmatch(r"serving talker at http://(\S+)/v1 .*\n", process.stdout.readline())[1]
            assert ask(address, "/v1/models")["data"][0]["id"] == "talker"
            text = {"format": {"type": "json_schema", "name": "weather", "schema": WEATHER}}
            found = ask(address, "/v1/responses", input="Hi", text=text, reasoning={"effort": "none"})
            assert (found["model"], found["status"]) == ("talker", "completed")
            validate(found["output"][0]["content"][0]["text"], WEATHER)
            if os.geteuid() == 0:
                with as_other_account(address) as other:
                    assert ask(other, CHAT, model="talker", messages=HELLO, max_tokens=2)["choices"]
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 0
    assert not list((tmp_path / "state").rglob("up.json")), "the network has ended"
