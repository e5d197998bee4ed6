"""Seeded properties of training targets, for every form of chat template.

1. The parser of serving turns a target back into its answer, and the grammar of strict tools accepts it.
2. Equal records give equal examples from every kind of file and from Python.
3. What the data mark as bad or as context gets no loss.
"""

import json
import random
import re
from dataclasses import replace
from functools import cache

import pytest
from tokenizers import AddedToken, Tokenizer

from dcnr.client.evaluation.answers import without_reasoning
from dcnr.client.example_uploads import read_upload
from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.datasets.text import byte_tokenizer, load_tokenizer
from dcnr.compute.inference.chat.output import OutputFormat, OutputParser, reasoning_markers
from dcnr.compute.inference.chat.templates import PLAIN
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary, constraints_feature
from dcnr.compute.inference.constraints.schemas import closed
from dcnr.compute.inference.detokenizer import Detokenizer, decoded
from dcnr.errors import InvalidData, UsageError
from dcnr.model.requests import Ask, Constraint, Sampling
from tests.chats import examples_of, release_with
from tests.compute.datasets.test_chat_records import KINDS, lines, saved
from tests.compute.formats.conftest import _imported
from tests.compute.formats.test_chat_examples import FAMILIES
from tests.tool_templates import HERMES, MISTRAL_ARGS, TEMPLATES, call_format

ENDS = ("<|im_end|>", "</s>", "<|eot_id|>", "<end_of_turn>")
MARKERS = ("<think>", "</think>", "[THINK]", "[/THINK]", "<tool_call>", "</tool_call>", "[TOOL_CALLS]", "[ARGS]", "[CALL_ID]")  # fmt: skip
OPEN = "{{ '<|im_start|>assistant\\n' }}{% if enable_thinking is false %}{{ '<think>\\n\\n</think>\\n\\n' }}{% endif %}"
THOUGHT = "{% if m.reasoning_content %}{{ '<think>\\n' + m.reasoning_content + '\\n</think>\\n\\n' }}{% endif %}"
assert OPEN in HERMES
assert THOUGHT in HERMES
REASONING = {
    "qwen3 with tools": HERMES.replace(
        THOUGHT,
        "{% if m.role == 'assistant' and loop.last %}{{ '<think>\\n' + (m.reasoning_content or '') + '\\n</think>\\n\\n' }}{% endif %}",
    ).replace("{{ m.content }}", "{{ m.content.split('</think>') | last }}"),
    "deepseek r1": HERMES.replace(THOUGHT, "").replace(OPEN, "{{ '<|im_start|>assistant\\n<think>\\n' }}"),
    "opened without a line break": HERMES.replace(THOUGHT, "").replace(OPEN, "{{ '<|im_start|>assistant\\n<think>' }}"),
    "only on request": HERMES.replace(
        OPEN, "{{ '<|im_start|>assistant\\n<think>' + ('' if enable_thinking else '</think>') }}"
    ),
    "magistral": "{# [THINK] #}" + MISTRAL_ARGS,
}
FORMS = {"plain": "", **FAMILIES, **TEMPLATES, **REASONING}
PLACE = {"type": "object", "properties": {"city": {"type": "string"}, "floor": {"type": "integer"}}}
SCHEMAS = {
    "visit": {
        "type": "object",
        "properties": {
            "places": {"type": "array", "items": {"$ref": "#/$defs/Place"}},
            "hours": {"type": "number"},
            "note": {"anyOf": [{"type": "string"}, {"type": "null"}]},
        },
        "required": ["note"],
        "$defs": {"Place": PLACE},
    },
    "clock": {"type": "object", "properties": {"zone": {"type": "string"}}},
}
TOOLS = [{"type": "function", "function": {"name": name, "description": "", "parameters": one}} for name, one in SCHEMAS.items()]  # fmt: skip
# Letters of the templates' own markers, and text that resembles markers.
PIECES = [*'eitndms_|<>/[]"\\,ü公', "im_end", "assistant", " ", "\n", "<|im_end|>", "</s>", "think>", "007"]


@pytest.fixture(autouse=True)
def _without_sandbox(monkeypatch):
    """Renders in this process: starting a sandbox for each of hundreds of datasets would take most of the time."""

    async def render_all(self, template, inputs, unix_s=None):
        replies = (
            render(template or PLAIN, {"add_generation_prompt": True, **variables}, 10**6, unix_s)
            for variables in inputs
        )
        return [UsageError(reply["error"]) if "error" in reply else reply["text"] for reply in replies]

    monkeypatch.setattr(ChatTemplates, "render_all", render_all)


@cache
def tokenizer_data(special):
    inner = Tokenizer.from_str(byte_tokenizer().to_json().decode())
    inner.add_special_tokens([*ENDS, "<|im_start|>", "<s>"])
    inner.add_tokens([AddedToken(name, normalized=False, special=special) for name in MARKERS])
    return inner.to_str().encode()


def prepared(data, template, special=False, **options):
    ends = {"eos_token_id": [256, 257, 258, 259], "tokenizer_config": {"bos_token": "<s>", "eos_token": "</s>"}}
    release = release_with(template, ends)
    reading = ReadOptions(name="a", tokenizer_data=tokenizer_data(special), release=release, context=9999, split=0.0)
    return TOOLKIT.prepare(data, replace(reading, **options), lambda *_: None)


def served(dataset, template, special=False):
    """Yields each trained answer as serving parses it, after checking it against the grammar of strict tools."""
    tokenizer, calls = load_tokenizer(tokenizer_data(special)), call_format(template)
    vocabulary, ends = Vocabulary(tokenizer.token_bytes(tokenizer.vocab), tokenizer.special), (256, 257, 258, 259)
    strict = {name: closed(schema, arguments=True) for name, schema in SCHEMAS.items()}
    grammar_with = cache(lambda text: Grammar(vocabulary, text))
    for example in examples_of(dataset):
        for start, end in example.answers():
            *tokens, last = example.tokens[start:end]
            assert last in ends
            assert not set(tokens) & set(ends)
            markers = reasoning_markers(template, decoded(tokenizer, example.tokens[:start]))
            output = OutputFormat(reasoning=markers, calls=calls, tools=strict)
            if calls:
                constraint = Constraint(grammar=grammar_of(output, tokenizer.special), feature=constraints_feature())
                ask = Ask(serving="", token="", prompt=tuple(tokens), given=len(tokens), max_tokens=0, sampling=Sampling(), stop=ends)  # fmt: skip
                matcher = GrammarMatcher(grammar_with(constraint.grammar), replace(ask, constraint=constraint))
                assert matcher.next_mask(0)[last >> 3] >> (last & 7) & 1, decoded(tokenizer, tokens)
            text = Detokenizer(tokenizer, ends, begins=False, markers=output.markers)
            found = OutputParser(output).push("".join(map(text.push, tokens)) + text.finish(), last=True)
            yield found.reasoning.strip(), found.content.strip(), [(n, json.loads(a)) for n, a in found.calls]


def text_of(draw, length):
    while not (text := "".join(draw.choices(PIECES, k=length)).strip()) or re.search("</?think>", text):
        pass
    return text


def call_of(draw):
    """A valid call, whose keys are in any order."""

    def some(**members):
        return dict(draw.sample(list(members.items()), draw.randint(1, len(members))))

    if draw.random() < 0.3:
        return {"name": "clock", "arguments": some(zone=text_of(draw, 2))}
    places = [some(city=text_of(draw, 3), floor=draw.randint(0, 9)) for _ in range(draw.randint(1, 2))]
    return {"name": "visit", "arguments": {"note": draw.choice([None, "x"])} | some(places=places, hours=draw.choice([2, 1.5]))}  # fmt: skip


def answer_of(draw, length, template):
    """An answer that this template's model can give: as a message, in one of the forms of reasoning, and as serving must return it."""
    calls = call_format(template)
    count = draw.choice([0, 0, 1, 2 if calls.separator else 1]) if calls else 0
    functions = [call_of(draw) for _ in range(count)]
    content = "" if functions and not (calls.begin and draw.random() < 0.5) else text_of(draw, length)
    reasoning = text_of(draw, length) if reasoning_markers(template, "") and draw.random() < 0.6 else ""
    forms = [
        {"content": content, "reasoning_content": reasoning},
        {"content": content, "thinking": reasoning},
        {"content": f"<think>\n{reasoning}\n</think>\n\n{content}"},
        {"content": f"{reasoning}\n</think>\n\n{content}"},
        {"content": [{"type": "reasoning", "value": reasoning}, {"type": "text", "value": content}]},
    ]
    message = {"role": "assistant", **(draw.choice(forms) if reasoning else {"content": content})}
    message |= {"tool_calls": [{"type": "function", "function": one} for one in functions]} if functions else {}
    return message, (reasoning, content, [(one["name"], one["arguments"]) for one in functions])


def conversations(draw, template, count):
    """Yields the fields of records with messages, and the answers in each. The first answers have a single character."""
    for number in range(count):
        messages, answers = [], []
        for _ in range(draw.randint(1, 3)):
            message, answer = answer_of(draw, 1 + number // 6, template)
            messages += [{"role": "user", "content": text_of(draw, 4)}, message]
            answers.append(answer)
        yield {"messages": messages} | ({"tools": TOOLS} if call_format(template) else {}), answers


@pytest.mark.trial
@pytest.mark.parametrize("form", FORMS)
def test_serving_returns_each_trained_answer_and_no_marked_one(form):
    template, draw = FORMS[form], random.Random(form)
    special = draw.random() < 0.5
    records, expected, masked = [], [], 0
    for record, answers in conversations(draw, template, 50):
        *context, last = record["messages"]
        bad = {"role": "assistant", "content": "bad"}
        rest = {key: value for key, value in record.items() if key != "messages"}
        mark = draw.choice([{"weight": 0}, {"train": False}, {"training": False}, {"loss_weight": 0.0}])
        changed, trained = draw.choice(
            [
                *[(record, answers)] * 4,
                (record | {"messages": [*context, last | mark]}, answers[:-1]),
                (
                    record | {"messages": [context[0], record["messages"][1] | mark, *record["messages"][2:]]},
                    answers[1:],
                ),
                (record | {"label": False}, []),
                (record | {"label": True}, answers[-1:]),
                (rest | {"prompt": context, "completion": [last]}, answers[-1:]),
                (rest | {"prompt": context, "chosen": [last], "rejected": [bad]}, answers[-1:]),
                (rest | {"chosen": [*context, last], "rejected": [*context, bad]}, answers[-1:]),
                (rest | {"messages": context, "chosen": last, "rejected": bad}, answers[-1:]),
            ]
        )
        records.append(changed)
        expected += trained
        masked += len(answers) - len(trained)
    dataset = prepared(records, template, special)
    assert list(served(dataset, template, special)) == expected
    assert dataset.understood["masked answers"].startswith(f"{masked}: ")
    assert "rejected ones are not used" in dataset.understood["preferences"]


@pytest.mark.parametrize("form", FORMS)
def test_a_prompt_is_that_of_serving_with_its_system_messages_joined(form):
    if "not supported" in (template := FORMS[form]):
        system = []
    else:
        system = [{"role": "system", "content": "Be brief."}, {"role": "developer", "content": "Be kind."}]
    question = {"role": "user", "content": "When?"}
    [example] = examples_of(
        prepared([{"messages": [*system, question, {"role": "assistant", "content": "e"}]}], template)
    )
    joined = [{"role": "system", "content": "Be brief.\n\nBe kind."}] * bool(system)
    variables = {
        "messages": [*joined, question],
        "add_generation_prompt": True,
        "bos_token": "<s>",
        "eos_token": "</s>",
    }
    prompt = decoded(load_tokenizer(tokenizer_data(False)), example.tokens[: example.mask.index(True)])
    assert prompt == render(template or PLAIN, variables, 9999)["text"]


def as_datasets_writes(records, folder):
    """Yields the records as they come out of ``datasets``: in its files, and in Python."""
    datasets = _imported("datasets")
    datasets.disable_progress_bars()
    original = saved(folder / "original.jsonl", lines(*records))
    table = datasets.Dataset.from_json(str(original), cache_dir=str(folder / "cache"), keep_in_memory=True)
    table.to_parquet(folder / "datasets.parquet")
    table.to_json(folder / "datasets.jsonl")
    table.save_to_disk(folder / "saved")
    yield from (folder / "datasets.parquet", folder / "datasets.jsonl", folder / "saved", table)


@pytest.mark.trial
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("writer", ["files", "datasets"])
@pytest.mark.parametrize("form", FORMS)
def test_equal_records_give_equal_examples(form, writer, tmp_path):
    template, draw = FORMS[form], random.Random(form)
    records = [record | {"label": draw.random() < 0.8} for record, _ in conversations(draw, template, 16)]
    for message in (message for record in records for message in record["messages"]):
        if isinstance(message["content"], list):  # A plain parquet column has one type.
            message |= {"reasoning": message["content"][0]["value"], "content": message["content"][1]["value"]}
        if draw.random() < 0.1:
            message["weight"] = 0
    if writer == "files":
        names = "a.parquet", draw.choice(["a.csv", "a.tsv", "pretty.JSON"])
        sources = [saved(tmp_path / name, KINDS[name](records)) for name in names]
    else:
        sources = as_datasets_writes(records, tmp_path)
    expected = examples_of(prepared(records, template))
    for source in sources:
        assert examples_of(prepared(source, template)) == expected, source


QUESTION = {"role": "user", "content": "When?"}
CLOCK = {"type": "function", "function": {"name": "clock", "arguments": {}}}


def answered(content, **more):
    return {"messages": [QUESTION, {"role": "assistant", "content": content, **more}]}


def targets(dataset):
    tokenizer = load_tokenizer(tokenizer_data(False))
    return [decoded(tokenizer, one.tokens[start:end]) for one in examples_of(dataset) for start, end in one.answers()]


def test_reasoning_that_the_prompt_opens_is_closed():
    records = [answered("At nine."), answered("At nine.", reasoning="See the sign."), answered("Type </think> there.")]
    assert targets(prepared(records, REASONING["deepseek r1"])) == [
        "\n</think>\n\nAt nine.<|im_end|>",
        "See the sign.\n</think>\n\nAt nine.<|im_end|>",
        "\n</think>\n\nType </think> there.<|im_end|>",
    ]


@pytest.mark.parametrize(
    ("form", "record", "heading", "trained"),
    [
        ("smollm2", answered("Now.", reasoning="Hm."), "reasoning left out", ["Now."]),
        ("llama", answered("Now.", tool_calls=[CLOCK]), "calls without text", ['{"name": "clock", "parameters": {}}']),
        ("llama", answered("", tool_calls=[CLOCK, CLOCK]), "not trainable", []),
        ("hermes", answered("", tool_calls=[CLOCK]) | {"tools": TOOLS[:1]}, "not trainable", []),
        ("hermes", answered("Now.", reasoning="Is </think> a tag?"), "not trainable", []),
        ("other", answered("", tool_calls=[CLOCK]), "unsupported calls", ['<call>{"name": "clock", "parameters": {}}']),
    ],
)
def test_what_a_model_cannot_serve_is_counted_and_named(form, record, heading, trained):
    template = FORMS.get(form) or FORMS["llama"].replace("{{ '{", "<call>{{ '{")
    dataset = prepared([answered("Yes."), record], template)
    assert targets(dataset) == [f"{text}<|im_end|>" for text in ("Yes.", *trained)]
    assert re.match(r"1: data\[1\]\. ", dataset.understood[heading])


@pytest.mark.parametrize(
    ("content", "trained"),
    [
        ("prompt;completion;Label\nA;bad;FALSCH\nB;good;WAHR\n", ["good"]),
        ("prompt,completion,kto_tag\nA,bad,0\nB,good,1\nC,fine,\n", ["good", "fine"]),
        ("prompt,completion,label\nA,bad,False\nB,fine,n/a\n", ["fine"]),
        ("prompt,response,train,weight\nA,bad,true,0\nB,good,true,1\n", ["good"]),
        ("prompt,response,chosen,rejected\nA,bad,false,true\nB,good,true,false\n", ["good"]),
        (lines({"messages": [QUESTION], "chosen_response": "good", "rejected_response": "bad"}), ["good"]),
        *((lines({"prompt": "A", "completion": text}), [text]) for text in ('{"from": "km", "value": 5}', json.dumps(QUESTION))),
        ("question,answer,label\nA,first,0\nB,third,2\n", ["first", "third"]),
        ("question;answer;weight\nA;bad;0,0\nB;good;0,5\n", ["good"]),
        ("question,answer,train\nA,bad,No\nB,good,yes\n", ["good"]),
        ("question,answer,chosen\nA,good,yes\n", ["good"]),
        ("question,chosen,rejected\nA,good,bad\n", ["good"]),
        (lines({"instruction": "A", "history": [["B", "old"]], "output": "", "chosen": "good", "rejected": "bad"}), ["good"]),
        (lines({"prompt": "When?", **{key: answered(key)["messages"] for key in ("messages", "chosen", "rejected")}}), ["chosen"]),
        (lines(answered([{"type": "text", "value": "bad", "train": False}]), answered("bad", masked=True), answered("good")), ["good"]),
    ],
)  # fmt: skip
def test_marks_and_preferences_as_people_save_them(content, trained, tmp_path):
    path = saved(tmp_path / ("a.jsonl" if content.startswith("{") else "a.csv"), content)
    assert targets(prepared(path, FORMS["smollm2"])) == [f"{text}<|im_end|>" for text in trained]


def test_a_label_of_0_only_masks_on_request():
    records = [{"prompt": "Film?", "completion": word, "label": label} for label, word in enumerate(("bad", "good"))]
    dataset = prepared(records, HERMES)
    assert len(targets(dataset)) == 2
    assert re.match(r".* trained \(1\).* --column label=label", dataset.understood["label"])
    assert targets(prepared(records, HERMES, chat_columns={"label": "label"})) == ["good<|im_end|>"]


def test_calls_in_another_format_follow_the_reasoning_that_the_prompt_opens():
    template = (
        FORMS["llama"].replace("{{ '{", "<think></think><call>{{ '{").replace("assistant\\n", "assistant\\n<think>\\n")
    )
    [target] = targets(prepared([answered("", tool_calls=[CLOCK])], template))
    assert target == '\n</think>\n\n<call>{"name": "clock", "parameters": {}}<|im_end|>'


def test_an_upload_submits_no_answer_that_is_marked():
    bad = answered("bad", weight=0)
    examples, notes = read_upload(
        "a.jsonl", lines(bad, {"messages": bad["messages"] + answered("ok")["messages"]}, answered("good")).encode()
    )
    assert [one.chosen for one in examples] == ["good"]
    assert "2 left out" in notes.values()
    with pytest.raises(InvalidData, match="marked as bad"):
        read_upload("a.jsonl", lines(bad).encode())


@pytest.mark.filterwarnings("ignore")
def test_nulls_dates_and_arrays_of_datasets_and_pandas_give_the_same_examples(tmp_path):
    datasets = _imported("datasets")
    calls = [
        ("clock", {"zone": "2026-03-01"}),
        ("visit", {"hours": 2, "note": "x"}),
        ("visit", {"hours": 1.5, "note": None}),
    ]
    records = [answered("", tool_calls=[{"name": name, "arguments": one}]) | {"tools": TOOLS} for name, one in calls]
    padded = datasets.Dataset.from_list(records)
    assert padded[0]["messages"][0]["tool_calls"] is None
    expected = targets(prepared(records, HERMES))
    assert targets(prepared(padded, HERMES)) == targets(prepared(padded.to_pandas().to_dict("records"), HERMES))
    assert targets(prepared(padded, HERMES)) == expected
    dates = [{"question": "When?", "answer": "2026-03-01"}]
    parquet_file, *_, table = as_datasets_writes(dates, tmp_path)
    assert targets(prepared(parquet_file, HERMES)) == targets(prepared(table, HERMES)) == ["2026-03-01<|im_end|>"]


@pytest.mark.parametrize("form", [*REASONING, "qwen3", "smollm2"])
def test_an_evaluation_scores_only_the_answer(form):
    records = [answered("<b>ü"), answered("公", reasoning="Hm."), answered("e")]
    tokenizer = load_tokenizer(tokenizer_data(False))
    scored = [without_reasoning(one, tokenizer, FORMS[form]) for one in examples_of(prepared(records, FORMS[form]))]
    texts = [decoded(tokenizer, one.tokens[start:end]) for one in scored for start, end in one.answers()]
    assert texts == [f"{text}<|im_end|>" for text in ("<b>ü", "公", "e")]


@pytest.mark.parametrize(
    ("extension", "header", "row", "named"),
    [
        ("csv", "question,answer\n", "Is it {}?,Yes\n", r"2: .*test.csv, line 2; .*test.csv, line 4\. "),
        ("csv", "x,y\n", "{},1\n", r"2: validation row 1, 3\. "),
        ("jsonl", "", '{{"text": "Once upon {} times"}}\n', r"2: validation document 1, 3\. "),
    ],
    ids=["chat", "table", "text"],
)
def test_rows_in_both_training_and_validation_files_are_counted_and_named(extension, header, row, named, tmp_path):
    def summary(*held):
        for name, numbers in (("train", range(5)), ("test", held)):
            saved(tmp_path / f"{name}.{extension}", header + "".join(map(row.format, numbers)))
        reading = ReadOptions(tokenizer_data=tokenizer_data(False) if "x,y" not in header else b"", context=99)
        return TOOLKIT.prepare(tmp_path, reading, lambda *_: None).understood

    assert re.match(named, summary(4, 7, 0)["also in training"])
    assert "also in training" not in summary(7, 8)
