"""PNodes and clients of the oldest supported version, as real processes beside the servers of this version."""

import asyncio
import json

import pytest

import dcnr
from dcnr.base.limits import LIMITS, OLDEST_VERSION, VERSION
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.compute.completions.request import CompletionParams
from dcnr.model.requests import Sampling
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork, PNodeSetup
from tests import reciting_model
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_inference import MODEL, PROMPT
from tests.e2e.test_releases import Half
from tests.e2e.test_standby_commands import Club, processes, run
from tests.orchestrator.process.metrics.scraping import free_address, get
from tests.released import old_command, old_version
from tests.released.test_rolling_upgrade import stop
from tests.waiting import until

__all__ = ["processes"]

CHAT = {"model": "current", "messages": [{"role": "user", "content": "When?"}], "temperature": 0}


@pytest.mark.trial
def test_an_old_client_trains_on_an_old_pnode_which_answers_it_and_members(processes, tmp_path):
    club, http = Club(processes, "unused"), free_address()
    network = "--network", club.invite  # With TLS and a proof of the key, as from another machine.

    def old_client(*words):
        done = old_command(*words, *network)
        assert done.returncode == 0, done.stderr
        return done.stdout

    trusted = old_client("invite", "--trusted").strip()
    with old_version():
        club.start_pnode("attic", invite=trusted)
    processes.start("gateway", "gateway", "--listen", http, "--network", club.founder.address)
    chats = ({"prompt": f"What is {number}?", "completion": "A number."} for number in range(32))
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))

    old_client("model", "import-hf", reciting_model.write(tmp_path / "model", 256), "--name", "base")
    old_client("train", "base", "--data", tmp_path / "chats.jsonl", "--lora", "--steps", 2, "--name", "tuning")
    old_client("model", "promote", "tuning", "--name", "tuned")
    assert "Tuesdays" in old_client("generate", "tuned", "\n", "--temperature", 0)
    key = json.loads(old_client("people", "add", "Ana", "--json"))["key"]
    reply = json.loads(get(http, "/v1/chat/completions", json.dumps(CHAT).encode(), Authorization=f"Bearer {key}"))
    assert reply["choices"][0]["message"]["content"] == "".join(reciting_model.TOKENS)

    with dcnr.connect(club.founder.address) as net:
        (node,) = net.nodes()
        assert (net.status().version, node.capabilities.version) == (VERSION, OLDEST_VERSION)
    assert "equal" in run("session", "verify", "tuning", *network).stdout


@pytest.mark.trial
async def test_an_old_pnode_validates_the_response_of_an_old_untrusted_one(tmp_path):
    with LocalNetwork(
        tmp_path, 0, 1, pnode_setup=PNodeSetup(device="cpu"), fault_setup=FaultSetup(untrusted={1: ""})
    ) as local:
        with old_version():
            trusted, untrusted = local.start_pnode().peer, local.start_pnode().peer
        async with dcnr.AsyncClient(local.address) as net, net.answers("words", audience="public") as answers:
            await net.drain(trusted)
            await net.add_release(Half(MODEL, b""), name="words")
            await answers.model()
            await asyncio.to_thread(until, lambda: answers.replicas.ready)
            await net.drain(trusted, on=False)
            await asyncio.to_thread(until, lambda: not answers.replicas.unaudited)
            params = CompletionParams(
                prompt=PROMPT, max_tokens=8, sampling=Sampling(), seed=1, privacy=PUBLIC_DATA, follows=untrusted
            )
            assert [chunk.peer async for chunk in answers.generate(params) for _ in chunk.tokens] == [untrusted] * 8
            assert sum(node.responses_checked for node in await net.nodes()) == 1


@pytest.mark.trial
async def test_a_model_is_split_between_an_old_and_a_new_pnode(processes):
    model = dcnr.templates.gpt(layers=8, dim=256, heads=2, vocab=300, context=16).definition()
    address = processes.start_role("orchestrator", "--store", str(processes.store)).address
    memory = str(LIMITS.serving_overhead_bytes + (6 << 20))
    pnodes = [
        processes.start_role("pnode", "--bootstrap", address, "--memory", memory, old=old) for old in (True, False)
    ]
    async with dcnr.AsyncClient(address) as net:
        await net.add_release(Half(model, b""), name="words")
        async with net.answers("words") as answers:
            chunks = [chunk async for chunk in answers.stream((1, 2, 3), max_tokens=10, seed=0)]
        stages = {node.descriptor.peer for node in await net.nodes() if node.servings}
    assert sum(len(chunk.tokens) for chunk in chunks) == 10
    assert stages == {pnode.peer for pnode in pnodes}


def names_both_versions_and_the_command(text):
    words = " ".join(text.split())
    versions = f"has DCNR {OLDEST_VERSION}, and DCNR {VERSION} needs at least {VERSION}"
    return versions in words and f"install dcnr-{VERSION}-py3-none-any.whl" in words


@pytest.mark.trial
def test_a_pnode_that_has_become_too_old_is_told_listed_and_returns_after_its_upgrade(processes, monkeypatch):
    club, http = Club(processes, "unused"), free_address()
    pnode = "pnode", "--bootstrap", club.invite, "--name", "attic", "--threads", "1", "--listen", "127.0.0.1:0"

    def restart_as_a_later_version():
        stop(club.founder)
        with monkeypatch.context() as patch:
            patch.setattr(LocalNetwork, "main", "tests.released.raised_oldest")
            club.start_founder()

    restart_as_a_later_version()
    with old_version():
        attic = processes.launch("attic", *pnode)
    log = attic.home / "log.jsonl"
    until(lambda: log.exists() and names_both_versions_and_the_command(log.read_text()))
    restart_as_a_later_version()  # It only learns of the PNode if that retries.
    network = "--network", club.founder.address
    processes.start("gateway", "gateway", "--listen", http, *network)

    with dcnr.connect(club.founder.address) as net:
        key = net.add_person("Ana").key
        run("people", "organizer", "Ana", *network)

        def refused_on_the_health_page():
            health = json.loads(get(http, "/api/v1/organize/health", Authorization=f"Bearer {key}"))
            return [finding for finding in health["findings"] if finding["kind"] == "too_old"]

        until(lambda: net.status().too_old)
        (finding,) = refused_on_the_health_page()
        assert (finding["names"], net.nodes()) == (["attic"], ())
        assert names_both_versions_and_the_command(finding["details"])
        assert names_both_versions_and_the_command(run("status", *network).stderr)
        assert names_both_versions_and_the_command(old_command("nodes", *network).stderr)

        stop(attic)
        processes.start("attic", *pnode)
        wait_for_nodes(net, 1)
        assert refused_on_the_health_page() == []
