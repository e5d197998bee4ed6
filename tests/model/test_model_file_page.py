"""``docs/reference/model-yaml.md`` says what the parser does: its keys, which of them are required, their defaults, its messages."""

from __future__ import annotations

import json
import re
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest
import yaml
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.errors import InvalidNetwork
from dcnr.model.io.yaml_file import ENTRY_KEYS, TOP_KEYS, load_analysed
from dcnr.model.model import METRICS
from dcnr.model.reference import keys_markdown
from dcnr.model.types import COMMON_KEYS
from tests.sources import ROOT

PAGE = (ROOT / "docs" / "reference" / "model-yaml.md").read_text()
SECTIONS: dict[str, str] = dict(re.findall(r"^## (.+)\n((?:(?!## ).*\n)*)", PAGE, re.MULTILINE))
EXAMPLE, _ = re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
OUTPUT, _, MESSAGE = re.findall(r"^```text\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)

SMALL: dict[str, Any] = {
    "name": "small",
    "inputs": [{"name": "tokens", "node_id": "e"}],
    "nodes": [
        {"id": "e", "type": "embedder", "config": {"vocab_size": 7, "dim": 4, "seq_len": 6}},
        {"id": "r", "type": "relu"},
        {"id": "c", "type": "cost", "config": {"cost_function": "ce_logits"}},
    ],
    "edges": [{"from": "e", "to": "r"}, {"from": "r", "to": "c"}],
    "outputs": [{"name": "out", "node_id": "r"}],
    "costs": [{"name": "loss", "node_id": "c"}],
    "metrics": [{"name": "gradient", "type": "grad_norm", "node_id": "e"}],
}
"""Only what a model of this kind needs."""
SMALLEST = {"name": "smallest", "nodes": SMALL["nodes"][:1]}


def rows(section: str) -> dict[str, str]:
    """Key and default of each row of the section's first table."""
    table = re.search(r"^\| key \|.*\n\|[-|]+\n((?:\|.*\n)+)", SECTIONS[section], re.MULTILINE)
    assert table is not None
    cells = [re.split(r" (?<!\\)\| ", line.strip("| \n")) for line in table[1].splitlines()]
    assert {len(row) for row in cells} == {4}
    return {key.strip("`"): default for key, _, default, _ in cells}


def load(document: dict[str, Any]) -> str:
    """The id of the model."""
    return load_analysed(json.dumps(document)).id


def entries(document: dict[str, Any], section: str) -> list[dict[str, Any]]:
    return [document] if section == "Top level" else document.get(section, [])


PLACES = {"Top level": TOP_KEYS, **ENTRY_KEYS}


@pytest.mark.parametrize("section", PLACES)
def test_every_key_of_the_parser_is_described_and_no_other(section: str) -> None:
    assert tuple(rows(section)) == PLACES[section]


@pytest.mark.parametrize("section", PLACES)
def test_exactly_the_required_keys_are_required(section: str) -> None:
    required = {key for key, default in rows(section).items() if default == "required"}
    shortest = SMALLEST if section == "Top level" else SMALL
    assert load(shortest)
    assert required == set.intersection(*(set(entry) for entry in entries(shortest, section)))
    for key in required:
        document = deepcopy(shortest)
        del entries(document, section)[-1][key]
        with pytest.raises(InvalidNetwork):
            load(document)


@pytest.mark.parametrize("section", PLACES)
@pytest.mark.parametrize("document", [SMALL, SMALLEST], ids=["small", "smallest"])
def test_a_default_that_is_written_changes_nothing(document: dict[str, Any], section: str) -> None:
    written = deepcopy(document)
    for key, default in rows(section).items():
        if default.startswith("`"):
            for entry in entries(written, section):
                entry.setdefault(key, yaml.safe_load(default.strip("`")))
    assert load(written) == load(document)


def test_the_keys_of_every_vnode_are_those_of_the_catalogue() -> None:
    assert keys_markdown(COMMON_KEYS) in PAGE, f"expected this table:\n{keys_markdown(COMMON_KEYS)}"


def test_all_types_of_metrics_are_described() -> None:
    *_, table = SECTIONS["metrics"].split("| type | value |\n")
    assert tuple(re.findall(r"^\| `(\w+)`", table, re.MULTILINE)) == METRICS


def test_the_example_gives_the_output(tmp_path: Path) -> None:
    file = tmp_path / "houses.yaml"
    file.write_text(EXAMPLE)
    assert CliRunner().invoke(app, ["model", "analyze", str(file)]).stdout == OUTPUT


def test_the_example_without_a_slot_gives_the_message(tmp_path: Path) -> None:
    file = tmp_path / "houses.yaml"
    file.write_text(EXAMPLE.replace(", to_slot: 1", ""))
    with pytest.raises(InvalidNetwork) as refused:
        load_analysed(file)
    assert refused.value.problems == (" ".join(MESSAGE.split()),)
