"""The libraries that people build applications with, with their default settings, against a model with fixed answers."""

import asyncio
import gc
import json
from contextlib import asynccontextmanager
from typing import Literal

import pytest

from tests.compute.formats.conftest import _imported
from tests.gateway.scripted import Scripted, call
from tests.gateway.serving import asked, events, post, served
from tests.gateway.test_structured import CHAT, FLAT_TOOLS, HELLO, OSLO, RESPONSES, TWO_CALLS
from tests.tool_templates import TOOLS

# What other projects warn about is not ours.
pytestmark = [pytest.mark.trial, pytest.mark.filterwarnings("ignore")]


@pytest.fixture
def trip(monkeypatch):
    """The type of the structured answers."""
    for name in ("openai", "langchain_openai", "pydantic_ai", "agents"):
        _imported(name)
    monkeypatch.setenv("OPENAI_API_KEY", "none")
    from pydantic import BaseModel

    class Trip(BaseModel):
        city: Literal["Oslo", "Bergen"]
        days: int

    yield Trip
    gc.collect()  # Clients that the libraries have left open would otherwise close themselves in another test's event loop.


def weather(city: str, days: int) -> str:
    """Returns the forecast."""
    return f"{days} days of rain in {city}"


async def test_responses_and_their_events_validate_against_the_types_of_openai(trip):
    from openai.types.chat import ChatCompletion, ChatCompletionChunk
    from openai.types.responses import Response, ResponseStreamEvent
    from pydantic import TypeAdapter

    async with asked(Scripted(script=[TWO_CALLS])) as session:
        ChatCompletion.model_validate((await post(session, CHAT, messages=HELLO, tools=TOOLS))[1])
        for event in (await events(session, CHAT, messages=HELLO, tools=TOOLS))[:-1]:
            ChatCompletionChunk.model_validate_json(event[6:])
        body = {"input": "Hi", "tools": FLAT_TOOLS, "top_logprobs": 2}
        whole = Response.model_validate((await post(session, RESPONSES, **body))[1])
        lines = [event.split("\n") for event in await events(session, RESPONSES, **body)]
    streamed = list(map(TypeAdapter(ResponseStreamEvent).validate_json, (data[6:] for _, data in lines)))
    assert [(f"event: {one.type}", one.sequence_number) for one in streamed] == [
        (name, n) for n, (name, _) in enumerate(lines)
    ]
    assert (streamed[0].type, streamed[-1].type) == ("response.created", "response.completed")
    assert [one.item for one in streamed if one.type == "response.output_item.done"] == streamed[-1].response.output
    for response in (whole, streamed[-1].response):
        assert [item.type for item in response.output] == ["reasoning", "message", "function_call", "function_call"]
        assert (response.output[0].content[0].text, response.output_text) == ("Hm.", "One moment.")
        assert (response.output[2].arguments, response.usage.output_tokens) == (OSLO, len(TWO_CALLS) + 1)


async def test_openai_parses_and_accumulates(trip):
    import openai

    model = Scripted(script=[f"<think>Hm.</think>{OSLO}"] * 3 + [TWO_CALLS])
    async with served(model) as address, openai.AsyncOpenAI(base_url=f"{address}/v1") as client:
        expected = trip.model_validate_json(OSLO)
        chat = await client.chat.completions.parse(model="current", messages=HELLO, response_format=trip)
        assert chat.choices[0].message.parsed == expected
        assert (await client.responses.parse(model="current", input="Hi", text_format=trip)).output_parsed == expected
        async with client.responses.stream(model="current", input="Hi", text_format=trip) as stream:
            assert (await stream.get_final_response()).output_parsed == expected
        async with client.chat.completions.stream(
            model="current",
            messages=HELLO,
            tools=[
                openai.pydantic_function_tool(trip, name="weather"),
                TOOLS[1] | {"function": {"name": "clock", "strict": True}},
            ],
        ) as stream:
            assert (await stream.get_final_completion()).choices[0].message.tool_calls[
                0
            ].function.parsed_arguments == expected


@pytest.mark.parametrize("method", ["json_schema", "function_calling", "json_mode"])
async def test_langchain(trip, method):
    from langchain_openai import ChatOpenAI

    model = Scripted(script=[call("Trip", OSLO) if method == "function_calling" else OSLO])
    async with served(model) as address:
        chat = ChatOpenAI(model="current", base_url=f"{address}/v1").with_structured_output(trip, method=method)
        assert await asyncio.to_thread(chat.invoke, "Where?") == trip.model_validate_json(OSLO)
        assert [part async for part in chat.astream("Where?")][-1] == trip.model_validate_json(OSLO)
    assert all(constraint.grammar for constraint in model.constraints)


@pytest.mark.parametrize("streams", [False, True])
async def test_pydantic_ai(trip, streams, monkeypatch):
    from pydantic_ai import Agent

    model = Scripted(script=[f"<think>Hm.</think>{call('weather', OSLO)}", call("final_result", OSLO)])
    async with served(model) as address:
        monkeypatch.setenv("OPENAI_BASE_URL", f"{address}/v1")
        agent = Agent("openai:current", output_type=trip, tools=[weather], instructions="Be brief.")
        if streams:
            async with agent.run_stream("Where?") as result:
                output = await result.get_output()
        else:
            output = (await agent.run("Where?")).output
    assert output.model_dump() == json.loads(OSLO)
    assert "2 days of rain in Oslo" in model.prompts[1]


@asynccontextmanager
async def served_to_agents(model, monkeypatch):
    """Yields the configuration of a run. The library's shared client would keep connections of an earlier test's event loop."""
    from agents import OpenAIProvider, RunConfig
    from openai import AsyncOpenAI

    async with served(model) as address:
        monkeypatch.setenv("OPENAI_BASE_URL", f"{address}/v1")
        async with AsyncOpenAI() as client:
            yield RunConfig(model_provider=OpenAIProvider(openai_client=client), tracing_disabled=True)


@pytest.mark.parametrize("streams", [False, True])
async def test_openai_agents(trip, streams, monkeypatch):
    from agents import Agent, Runner, function_tool

    model = Scripted(script=[f"<think>Hm.</think>{call('weather', OSLO)}", OSLO])
    async with served_to_agents(model, monkeypatch) as config:
        agent = Agent(
            name="planner", model="current", output_type=trip, tools=[function_tool(weather)], instructions="Be brief."
        )
        if streams:
            result = Runner.run_streamed(agent, "Where?", run_config=config)
            assert "run_item_stream_event" in {event.type async for event in result.stream_events()}
        else:
            result = await Runner.run(agent, "Where?", run_config=config)
    assert result.final_output.model_dump() == json.loads(OSLO)
    assert "2 days of rain in Oslo" in model.prompts[1]


@pytest.mark.parametrize("streams", [False, True])
async def test_openai_agents_with_a_custom_tool_and_a_namespace(trip, streams, monkeypatch):
    from agents import Agent, CustomTool, Runner, ToolSearchTool, function_tool, tool_namespace

    shout = CustomTool(name="shout", description="Shouts.", on_invoke_tool=lambda _, text: text.upper())
    tools = tool_namespace(name="sky", description="The sky.", tools=[function_tool(weather, defer_loading=True)])
    model = Scripted(script=[call("sky.weather", OSLO), call("shout", '{"input": "umbrella"}'), "Done."])
    async with served_to_agents(model, monkeypatch) as config:
        agent = Agent(name="planner", model="current", tools=[shout, *tools, ToolSearchTool()])
        if streams:
            result = Runner.run_streamed(agent, "Where?", run_config=config)
            assert [event async for event in result.stream_events()]
        else:
            result = await Runner.run(agent, "Where?", run_config=config)
    assert result.final_output == "Done."
    assert all(text in model.prompts[2] for text in (*model.script[:2], "2 days of rain in Oslo", "UMBRELLA"))


async def test_custom_calls_validate_against_the_types_of_openai(trip):
    from openai.types.chat import ChatCompletion
    from openai.types.responses import ResponseStreamEvent
    from pydantic import TypeAdapter

    tools = [{"type": "custom", "name": "shout"}]
    async with asked(Scripted(script=[call("shout", '{"input": "a"}')])) as session:
        chat = ChatCompletion.model_validate((await post(session, CHAT, messages=HELLO, tools=tools))[1])
        lines = [event.partition("data: ")[2] for event in await events(session, RESPONSES, input="Hi", tools=tools)]
    *_, added, delta, done, item, _ = map(TypeAdapter(ResponseStreamEvent).validate_json, lines)
    assert (added.item.input, delta.delta, done.input, item.item.input) == ("", "a", "a", "a")
    assert chat.choices[0].message.tool_calls[0].custom.input == "a"
