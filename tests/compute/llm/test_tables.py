"""Tables in memory as prompts, conversations and examples."""

import pytest

import dcnr
from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.errors import InvalidData, UsageError
from tests.chats import talk

ONE_TOKEN = dcnr.SamplingParams(temperature=0, max_tokens=1)
QUESTIONS = ["day 1?", "day 2?", "day 3?"]
COLUMNS = {"question": QUESTIONS, "answer": ["Monday", None, "Friday"]}
RECORDS = [{"question": "day 1?", "answer": "Monday"}, {"question": "day 3?", "answer": "Friday"}]
TRAINING = {"steps": 1, "batch_size": 2}
TABLES = {
    "builtins": lambda builtins: builtins.dict,
    "pandas": lambda pandas: pandas.DataFrame,
    "pyarrow": lambda pyarrow: pyarrow.table,
    "datasets": lambda datasets: datasets.Dataset.from_dict,
}


@pytest.fixture(params=TABLES)
def table(request):
    """The function with which a library makes a table from a dict of columns."""
    return TABLES[request.param](pytest.importorskip(request.param))


@pytest.fixture(scope="module")
def losses(llm, tmp_path_factory):
    return llm.finetune(RECORDS, tmp_path_factory.mktemp("adapter"), split=0, **TRAINING).losses


def test_each_row_is_a_prompt(llm, table):
    expected = llm.generate(QUESTIONS, ONE_TOKEN)
    for prompts in (
        table({"question": QUESTIONS}),
        table({"id": [1, 2, 3], "prompt": QUESTIONS}),
        table({"prompt_token_ids": [output.prompt_token_ids for output in expected]}),
        table(COLUMNS)["question"],
    ):
        assert llm.generate(prompts, ONE_TOKEN) == expected
    with pytest.raises(UsageError, match=r"columns \['question', 'answer'\], expected a single one"):
        llm.generate(table(COLUMNS))
    with pytest.raises(UsageError, match=r"found \{'id': 1\}"):
        llm.generate(table({"id": [1, 2]}))


def test_each_row_is_a_conversation(llm, table):
    conversations = [talk(question) for question in QUESTIONS]
    chats = table({"id": [1, 2, 3], "messages": conversations})
    assert llm.chat(chats, ONE_TOKEN) == llm.chat(chats["messages"], ONE_TOKEN) == llm.chat(conversations, ONE_TOKEN)
    with pytest.raises(UsageError, match=r"found 'day 1.*expected a list such as"):
        llm.chat(table({"question": QUESTIONS}))


def test_each_row_is_an_example(llm, table, losses, tmp_path):
    assert llm.finetune(table(COLUMNS), tmp_path, split=0, **TRAINING).losses == losses


@pytest.mark.parametrize("library", ["builtins", "datasets"])
def test_splits_are_kept(llm, library, losses, tmp_path):
    splits = {"test": [{"question": "day 4?", "answer": "Never"}], "train": RECORDS}
    if library == "datasets":
        datasets = pytest.importorskip(library)
        splits = datasets.DatasetDict({name: datasets.Dataset.from_list(rows) for name, rows in splits.items()})
    result = llm.finetune(splits, tmp_path, **TRAINING)
    assert result.losses == losses
    assert result.validation_loss is not None
    for method in (llm.generate, llm.chat):
        with pytest.raises(UsageError, match=r"found the splits \['test', 'train'\]: choose one"):
            method(splits)


def test_other_data_are_refused_with_the_cause(llm, tmp_path):
    for data, cause in (
        ({"train": RECORDS, "unsupervised": RECORDS}, "choose one"),
        ({"question": QUESTIONS, "answer": ["Monday"]}, "columns of equal length"),
        (RECORDS[0], "a list of dicts"),
        (iter(QUESTIONS), "found one column"),
        (iter(["今天几号"]), "found one column"),
    ):
        with pytest.raises(UsageError, match=cause):
            llm.finetune(data, tmp_path)


def test_messages_name_rows_and_no_temporary_file(llm, tmp_path, caplog):
    with pytest.raises(InvalidData, match=r"^data\[0\]: found the columns 'x', 'y'.*in Python, columns="):
        llm.finetune({"x": QUESTIONS, "y": QUESTIONS}, tmp_path)
    with pytest.raises(UsageError, match="at index 1"):
        llm.generate({"prompt": COLUMNS["answer"]})
    llm.finetune({"train": [*RECORDS, {"question": "day 2?", "answer": ""}], "test": RECORDS}, tmp_path, **TRAINING)
    assert "no answer: data['train'][2]" in caplog.text
    assert "data['test'][0]; data['test'][1]" in caplog.text
    assert ".jsonl" not in caplog.text


def manifest(data, **options):
    return TOOLKIT.prepare(data, ReadOptions(**options), lambda *_: None).manifest


def test_a_client_names_the_splits_as_they_were_given():
    texts, reading = [{"text": question} for question in QUESTIONS], ReadOptions(tokenizer="bytes")
    prepared = TOOLKIT.prepare({"train": texts, "test": texts}, reading, lambda *_: None)
    assert "validation rows from data['test']" in prepared.understood["read as"]
    with pytest.raises(InvalidData, match=r"^data\['test'\]\[0\]"):
        manifest({"train": texts, "test": [{"text": object()}]}, tokenizer="bytes")
    with pytest.raises(InvalidData, match=r"^data\['train'\]\[3\]"):
        manifest({"train": [*texts, {"other": "day 4?"}]}, tokenizer="bytes")


def test_a_client_reads_a_table_of_texts_like_its_records(table):
    records = [{"text": question} for question in QUESTIONS]
    assert manifest(table({"text": QUESTIONS}), tokenizer="bytes") == manifest(records, tokenizer="bytes")


@pytest.mark.parametrize("table", ["pandas", "pyarrow"], indirect=True)
def test_a_client_reads_a_table_of_numbers_like_its_arrays(table):
    arrays = {"x": [0.5, 1.5], "label": ["cat", "dog"]}
    assert manifest(table(arrays), classes=("label",)) == manifest(arrays, classes=("label",))


@pytest.mark.parametrize("table", ["pandas", "pyarrow"], indirect=True)
def test_a_data_frame_in_a_dict_of_arrays_is_a_matrix_and_no_split(table):
    frames = {"x": table({"a": [0.5, 1.5], "b": [2.5, 3.5]}), "y": table({"c": [0.0, 1.0]})}
    assert manifest(frames) == manifest({"x": [[0.5, 2.5], [1.5, 3.5]], "y": [[0.0], [1.0]]})
