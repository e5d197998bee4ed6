"""The cases of the serving benchmark that time whole responses, with a tiny model."""

from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

import dcnr
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.devtools.bench import serve_cases, serve_drafts, serve_load, serve_pools
from dcnr.errors import ComputeError
from tests.cli.test_usage import dcnr as command


class FakePools:
    """Pools, and their model, on a clock of their own. Drafts double the speed, and in pipeline stages they change the tokens."""

    gguf, ends, now_s = None, (), 0.0

    @asynccontextmanager
    async def serving(self, stages=1, **_):
        self.is_wrong = stages > 1
        yield self

    async def model(self, _name):
        return self

    async def conversation(self, _messages, _variables):
        return SimpleNamespace(tokens=(1, 2))

    async def stream(self, params):
        max_tokens, drafts = params.max_tokens, params.drafts
        self.now_s += 100
        for _ in range(max_tokens):
            self.now_s += 1 if drafts else 2
            yield TokenChunk(tokens=(int(drafts and self.is_wrong),), fingerprint="")
        if drafts:
            yield TokenChunk(drafted=4, accepted=3, fingerprint="")


def test_different_tokens_fail_a_case_and_the_next_one_still_runs(monkeypatch):
    pools, lines = FakePools(), []
    monkeypatch.setattr(serve_pools, "time", SimpleNamespace(perf_counter=lambda: pools.now_s))
    with pytest.raises(ComputeError, match=r"have failed: stages$"):
        lines.extend(serve_cases.run(pools, ["stages", "drafts"], 2))
    assert "different tokens" in lines[0]["failed"]
    assert [(line["value"], line["acceptance"]) for line in lines[1:]] == [(2, 0.75)] * 4
    assert lines[-1]["samples"]["plain_tokens"] == [7 * (serve_drafts.TOKENS - 1)] * 2


@pytest.mark.parametrize("options", ["--only up", "--baseline src", "--only up --baseline missing"])
def test_the_comparison_with_another_version_needs_its_sources(options):
    assert "give --only up together with --baseline" in command("bench", "serve", *options.split()).stderr


@pytest.mark.parametrize(
    ("cases", "goals"),
    [
        pytest.param("prefill,signing", [1.5, 0.15, 1.75, 0.15, 3, 0.03, 0.03], marks=pytest.mark.trial),
        pytest.param("validation", [1.5, 1.3] * 2, marks=pytest.mark.trial),
        pytest.param(
            "drafts,overhead,stages,turns,up", [1.35, 0.97, 0.97, 1.6, 16, 2], marks=pytest.mark.trial(long=True)
        ),
    ],
)
def test_cases_run_on_real_pnodes(tmp_path, monkeypatch, cases, goals):
    monkeypatch.setattr(serve_drafts, "TOKENS", 8)
    model = serve_load.model(dcnr.templates.gpt(layers=6, dim=128, heads=2, vocab=300, context=1280))
    pools = serve_pools.Pools(folder=tmp_path, model=model, baseline=Path(dcnr.__file__).parents[1])
    lines = list(serve_cases.run(pools, cases.split(","), 1))
    assert [line["goal"] for line in lines if line["goal"]] == goals
