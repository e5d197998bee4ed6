"""``--links home``: the recipe that it makes, and when ``dcnr plan`` and ``dcnr train`` advise it."""

import asyncio
import copy
import re
from dataclasses import asdict, replace
from unittest.mock import AsyncMock, MagicMock

import pytest

from dcnr import templates
from dcnr.cli.planning import community_training
from dcnr.cli.planning.candidates import HOME_UPLINK_BYTES_PER_S, usable
from dcnr.cli.planning.remarks import links_remark
from dcnr.devtools.sim.chats import chat_dataset
from dcnr.errors import UsageError
from dcnr.model.compatibility import offered
from dcnr.model.lora import LoRA, check_continued, implied_lora
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.fit import fitted
from dcnr.model.recipe.hyperparameters import Hyperparameters
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.orchestrator.placement.problem import LINK_BYTES_PER_S
from dcnr.protocol.session.record import InitialCheckpoint
from tests.cli.test_nodes import node
from tests.cli.test_plan import told
from tests.cli.test_plan_session import command, hub
from tests.cli.test_usage import dcnr
from tests.client.fake import RECORD, info

__all__ = ["hub"]

MODEL = templates.llama(layers=2, dim=512, heads=4, vocab=512, context=128).definition()


def recipe_of(**options):
    return Hyperparameters(steps=9, **{"links": "home"} | options).recipe()


def test_one_option_chooses_the_four_numbers_and_is_stored_as_them():
    recipe = recipe_of(lora=LoRA())
    assert (recipe.delay, recipe.weight_prediction, recipe.gradient_bits, recipe.delta_bits) == (1, True, 6, 4)
    assert (recipe.lora.rank, recipe.lora.alpha) == (2, 16)
    assert Recipe.from_json(recipe.to_json()) == recipe
    assert recipe.needs_home_links
    assert Recipe(steps=1, gradient_bits=6).needs_home_links
    assert (recipe_of().gradient_bits, recipe_of(exact="mixed").gradient_bits) == (7, 8)


def test_other_recipes_are_stored_without_its_fields():
    delayed = recipe_of(links="fast", delay=1, lora=LoRA())
    assert delayed.to_json().keys().isdisjoint({"delta_bits", "weight_prediction"})
    assert delayed.to_json()["lora"] == {"rank": 8, "alpha": 16.0, "targets": "all-linear"}
    assert not delayed.needs_home_links


@pytest.mark.parametrize(
    ("asked", "existing"),
    [
        (None, LoRA()),
        (LoRA(), LoRA(16)),
        (LoRA(base_precision="int8"), LoRA()),
        (LoRA(targets="q,v"), LoRA(8, targets="q,v")),
        (LoRA(targets="q,v"), LoRA(2, 16, "q,v")),
        (LoRA(2), LoRA(2, 16)),
        (LoRA(), LoRA(8, 4)),
    ],
)
def test_an_existing_adapter_keeps_its_rank(asked, existing):
    assert recipe_of(lora=implied_lora(asked, [existing.rewrite])).lora.rewrite == existing.rewrite


def test_settings_that_are_given_stay():
    def chosen(lora):
        lora = recipe_of(lora=copy.deepcopy(lora).on_base("int8")).lora
        return lora.rank, lora.alpha

    asked = LoRA(), LoRA(8), LoRA(2), LoRA(32), LoRA(alpha=4), replace(LoRA(), rank=4), LoRA(**asdict(LoRA()))
    assert list(map(chosen, asked)) == [(2, 16), (8, 16), (2, 16), (32, 64), (2, 4), (4, 16), (8, 16)]
    rewrites = [LoRA(2, 16).rewrite]
    with pytest.raises(UsageError, match="is an adapter with rank 2, alpha 16"):
        check_continued(implied_lora(LoRA(8), rewrites), rewrites, "week-1")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"links": "slow"}, "links must be fast or home, found 'slow'"),
        ({"parallel": "pipeline"}, "parallel pipeline contradicts links home"),
        ({"gradient_bits": 16}, "gradient_bits 16 contradicts links home"),
        ({"redundancy": 2}, "redundancy 2 contradicts links home"),
        ({"weight_gradients": "microbatch"}, "weight_gradients microbatch contradicts links home"),
        ({"delay": 5}, "delay 5 contradicts links home"),
        ({"links": "fast", "gradient_bits": 6}, "gradient_bits must be 0, 8 or 16, found 6"),
    ],
)
def test_contradictions_are_refused(options, message):
    with pytest.raises(UsageError, match=message):
        recipe_of(**options)


@pytest.mark.trial
def test_a_plan_advises_it_on_slow_links_only(hub):
    slow = command("memory: 4GiB, gflops: 5, link: 50K", 8)
    assert "times as fast with --links home" in dcnr(*slow).stdout
    usual, home = told(*slow), told(*slow, "--links", "home")
    assert home["total_s"] == usual["home_links"]["total_s"] < usual["total_s"] / 1.25
    assert (home["recipe"]["lora"]["rank"], home["home_links"]) == (2, None)
    assert told(*slow, "--links", "home", "--lora-rank", "8")["recipe"]["lora"]["rank"] == 8
    assert "--links" not in dcnr(*slow, "--gradient-bits", "16").stdout
    assert "--links" not in dcnr(*command("memory: 4GiB, gflops: 5", 8)).stdout
    assert "--links" not in dcnr(*command("memory: 4GiB, gflops: 5, link: 50K", 1)).stdout
    assert "only pays with" in dcnr(*command("memory: 4GiB, gflops: 5", 8), "--links", "home").stdout
    assert "stay idle" not in dcnr(*command("memory: 4GiB, gflops: 500, link: 50K", 20)).stdout


@pytest.mark.trial
def test_a_plan_warns_of_adamw_from_random_weights(tmp_path):
    (tmp_path / "pnodes.yaml").write_text("- {memory: 4GiB, gflops: 1, link: 1M}\n" * 8)
    (tmp_path / "model.yaml").write_text(templates.llama(layers=2, dim=256, heads=4, vocab=512, context=128).to_yaml())
    plan = "plan", str(tmp_path / "model.yaml"), "--pnodes", str(tmp_path / "pnodes.yaml"), "--microbatches", "8"

    def shown(*options):
        return " ".join(dcnr(*plan, *options).stdout.split())

    assert "with --links home --optimizer muon" in shown()
    assert "costs AdamW many more steps" in shown("--links", "home")
    assert "AdamW" not in shown("--links", "home", "--optimizer", "muon")


def laptop(number, *addresses, **changed):
    pnode = replace(node(f"laptop-{number}"), memory_free_bytes=1 << 32, **changed)
    offers = {"node_types": offered(), "features": tuple(FEATURES), "contributing_class": "k", "memory_bytes": 1 << 32}
    addresses = addresses or (f"near/203.0.113.{number}/192.168.0.2:1", f"relay/server/laptop-{number}")
    return replace(
        pnode,
        descriptor=replace(pnode.descriptor, addresses=addresses),
        capabilities=replace(pnode.capabilities, hostname=f"host-{number}", gflops=20.0, **offers),
    )


def test_unmeasured_links_outside_a_lan_count_as_home_links():
    def speeds(*nodes):
        return [candidate.link_bytes_per_s for candidate in usable(nodes)]

    lan, home = LINK_BYTES_PER_S, HOME_UPLINK_BYTES_PER_S
    assert speeds(laptop(1), laptop(2), laptop(3, "203.0.113.3:1"), laptop(4, "pc.example.org:1")) == [home] * 4
    assert speeds(laptop(1, "192.168.0.1:1"), laptop(2, "desktop:1"), laptop(3, "127.0.0.1:1")) == [lan] * 3
    office = [laptop(number, f"near/203.0.113.9/10.0.0.{number}:1", "relay/server/x") for number in (1, 2)]
    assert speeds(*office, laptop(3)) == [lan, lan, home]
    assert speeds(
        laptop(1, upload_source="measured", upload_bytes_per_s=9e6),
        laptop(2, upload_source="limited", upload_bytes_per_s=1e5),
        laptop(3, upload_source="limited", upload_bytes_per_s=1e8),
        laptop(4, sent_bytes_per_s=5e7),
    ) == [9e6, 1e5, home, 5e7]


def test_a_new_session_gets_the_advice():
    net, manifest = MagicMock(), chat_dataset([128] * 300)[0]
    net.network.return_value, net.dataset.return_value = ("", MODEL), ("", manifest.to_bytes())
    net.named_release.return_value.release.rewrites = ()

    def remark(nodes, links="fast"):
        chosen = Hyperparameters(lora=LoRA(base_precision="int8"), links=links)
        recipe = fitted(chosen.recipe(DataSize.of(manifest, 0)), manifest)
        record = replace(
            RECORD,
            recipe=recipe,
            context=0,
            init=InitialCheckpoint(session="base", step=0, manifest="a" * 64),
            rewrites=(recipe.lora.rewrite,),
        )
        net.nodes.return_value = nodes
        return links_remark(net, replace(info(), record=record.to_bytes(), init_release="base"), chosen)

    at_home = [laptop(number) for number in range(8)]
    assert remark(at_home).startswith("steps would be about")
    assert re.search("with --links home, .* a lower rank, .* `dcnr session stop ", remark(at_home))
    in_lan = [laptop(number, f"10.0.0.{number}:1") for number in range(8)]
    assert remark(at_home, "home") == remark(in_lan) == ""
    assert "only pays with several PNodes on slow uplinks" in remark(in_lan, "home")


def test_organizers_get_both_times():
    client = AsyncMock()
    client.network.return_value = "", MODEL

    def forecast(*nodes, rewrites=()):
        client.nodes.return_value, client.release.return_value.release.rewrites = nodes, rewrites
        return asyncio.run(community_training.forecast(client, "current", 300, 250.0))

    others = [laptop(number, untrusted=True, person="ben") for number in range(1, 8)]
    offer = forecast(laptop(0), *others)
    assert offer["home_links"]["total_s"] < offer["expected_s"] / 1.25
    assert (offer["home_links"]["pays"], offer["home_links"]["left_out"]) == (True, 0)
    continued = forecast(laptop(0), *others, rewrites=(LoRA().rewrite,))
    assert (offer["home_links"]["lowers_rank"], continued["home_links"]["lowers_rank"]) == (True, False)
    assert continued["home_links"]["total_s"] > offer["home_links"]["total_s"]
    assert not forecast(laptop(0))["home_links"]["pays"]
