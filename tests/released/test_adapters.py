"""Adapter releases beside version 0.5, which merges them all: no fingerprint ever stands for two kinds of tokens."""

import asyncio
import signal
from contextlib import contextmanager

import pytest

import dcnr
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_frozen import old_command, processes, train
from tests.e2e.test_inference import as_long_as, written
from tests.released import python_path

__all__ = ["processes"]

OLD = "f53f83f5"


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
def test_releases_keep_their_tokens_and_older_pnodes_serve_only_merged_ones(processes, tmp_path, monkeypatch):
    @contextmanager
    def running(name, role, *options):
        with monkeypatch.context() as patch:
            if name == "old":
                patch.setenv("PYTHONPATH", python_path(OLD))
            child = processes.start(f"{name}-{role}", role, "--listen", "127.0.0.1:0", *options)
        yield child
        child.process.send_signal(signal.SIGTERM)
        child.reap(60)

    @contextmanager
    def network(orchestrator, pnode):
        with (
            running(orchestrator, "orchestrator", "--store", str(processes.store)) as server,
            running(pnode, "pnode", "--bootstrap", server.address, "--memory", "2G"),
            dcnr.connect(server.address) as client,
        ):
            wait_for_nodes(client, 1)
            yield client, lambda name: asyncio.run(respond(server.address, name)), server.address

    async def respond(address, name):
        async with dcnr.AsyncClient(address) as net, net.answers(name) as answers:
            await answers.model()
            return answers.reason or await written(answers, as_long_as(8))

    def logprobs(response):
        return [token.logprobs for token in response]

    with network("old", "old") as (client, ask, _):
        run = train(client, tmp_path, 2, "int8")
        run.wait(progress=False)
        existing, before = client.promote(run.id, "existing").id, ask("existing")
    with network("new", "new") as (client, ask, address):
        assert ask(existing) == before
        client.promote(run.id, "unmerged")
        unmerged = ask("unmerged")
        assert logprobs(before) != logprobs(unmerged) == logprobs(ask(run.id))
        export = "model", "export-hf", "unmerged", tmp_path / "export", "--network", address
        assert old_command(python_path(OLD), *export).returncode == 0
    with network("new", "old") as (client, ask, _):
        assert "too old to serve unmerged adapters" in ask("unmerged")
        assert client.promote(run.id, "merged").release.origin["adapter"] == "merged"
        assert logprobs(ask("merged")) == logprobs(ask(run.id)) == logprobs(before)
    with network("old", "new") as (_, ask, _):
        merged = ask("unmerged")
        assert logprobs(merged) == logprobs(before)
        assert merged[0].fingerprint != unmerged[0].fingerprint
