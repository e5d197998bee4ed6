"""``dcnr eval --documents`` on a real network that has no gateway."""

import json

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.gateway.answers.corrections.lookup import Corrections
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import small_qwen3

FEE, OPEN, POEM = "What do pupils pay?", "Does our club have a sauna?", "Write a poem about the moon."


@pytest.mark.trial
def test_answers_are_graded_as_right_wrong_and_declined(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for module in ("documents", "evaluate_documents"):
        monkeypatch.setattr(f"dcnr.cli.{module}.state_folder", lambda: tmp_path / "state")
    monkeypatch.delattr(Corrections, "find")  # An evaluation never looks for one.
    (tmp_path / "fees.md").write_text("Pupils pay 3017 euros.")
    (tmp_path / "asked.csv").write_text(f"question,answer\n{FEE},3017\n{OPEN},\n{OPEN},on Fridays\n{POEM},3018\n")
    asking = "--documents", "--data", "asked.csv"

    def run(*words, code=0):
        done = CliRunner().invoke(app, words, env={"DCNR_NETWORK": local.address})
        assert done.exit_code == code, (done.output, done.exception)
        return done

    with LocalNetwork(tmp_path / "network", 1, community=True) as local:
        run("model", "import-hf", str(small_qwen3.write(tmp_path / "tiny")))
        assert "dcnr documents add" in run("eval", "tiny", *asking, code=2).stderr
        run("documents", "add", "fees.md")
        misspelled = run("eval", "tiny", "tyni", *asking, code=2).stderr
        assert "tyni" in misspelled
        assert "loading" not in misspelled
        (model,) = json.loads(run("eval", "tiny", *asking, "--json").stdout)
        (tmp_path / "asked.csv").write_text(f"question,answer\n{FEE},3017\n{POEM},3018\n{OPEN},\n")
        text = run("eval", "tiny", "tiny", *asking, "--max-examples", "2").stdout
    assert [row["result"] for row in model["answers"]] == ["right", "right", "declined", "wrong"]
    assert [row["generated"] for row in model["answers"]] == [False, False, False, True]
    assert (model["gate"], model["answers"][0]["documents"]) == ("on", ["fees.md"])
    assert model["answers"][0]["quotes"][0]["text"] == "Pupils pay 3017 euros."
    assert text.count(f"Wrong, tiny: {POEM}\n  expected:  3018\n") == 2
    assert text.splitlines()[-1].split()[:5] == ["tiny", "1", "0", "1", "0"]
