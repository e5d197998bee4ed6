"""LoRA on a GGUF base with real processes: both base precisions, serving the result, and its verification."""

import asyncio

import pytest

import dcnr
from dcnr.devtools.bench.finetune_quality import served_loss
from dcnr.errors import UsageError
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.compute.formats.gguf_files import exported
from tests.e2e.processes import Processes
from tests.e2e.test_base_precision import CHATS, command, precision_of
from tests.waiting import until

OPTIONS = {"steps": 4, "batch_size": 16, "optimizer": dcnr.AdamW(lr=1e-3), "schedule": dcnr.Constant()}


def add_base(net, folder):
    net.add_release(dcnr.pretrained(exported(folder / "files")), "base")
    return net.add_data(CHATS, name="chats", like="base", split=0.0)


async def why_no_replica(address):
    async with dcnr.AsyncClient(address) as net, net.answers("base") as answers:
        await answers.model()
        return answers.reason


@pytest.mark.trial
def test_an_adapter_is_served_as_it_was_trained_and_the_base_stays_frozen(tmp_path, monkeypatch):
    with LocalNetwork(tmp_path / "network", 1) as local, dcnr.connect(local.address) as net:
        add_base(net, tmp_path)
        with pytest.raises(UsageError, match="from a GGUF file, and stay as they are: train an adapter with --lora"):
            net.train("base", "chats", steps=1)
        run = net.train("base", "chats", lora=dcnr.LoRA(), checkpoint_every=3, **OPTIONS)
        run.wait(progress=False)
        assert precision_of(run) == "int8"
        net.promote(f"{run.id}@3", "tuned")  # Step 4 has measured the loss of these weights on all examples.
        examples = list(net.chat_examples(CHATS, "base"))
        served = [asyncio.run(served_loss(net.address, name, examples)) for name in ("base", "tuned")]
        assert run.losses[4] < run.losses[1] - 0.1
        assert served == pytest.approx([run.losses[1], run.losses[4]], abs=0.003)
        assert len(list(tmp_path.rglob("*.packed"))) == 1, "one file for training, the base and the adapter"

        further = net.train("tuned", "chats", lora=dcnr.LoRA(base_precision="float32"), **OPTIONS | {"steps": 1})
        further.wait(progress=False)
        assert further.losses[1] == pytest.approx(run.losses[4], abs=0.003), "torch reads the dequantized weights"
        monkeypatch.setenv("DCNR_KERNELS", "generic")
        assert command(net.address, "session", "verify", run.id).endswith(" equal")


@pytest.mark.trial
def test_a_pnode_without_kernels_gets_no_gguf_model(tmp_path, monkeypatch):
    processes = Processes(tmp_path)
    try:
        address = processes.start_role("orchestrator", "--store", str(processes.store)).address
        with monkeypatch.context() as patch:
            patch.setenv("DCNR_KERNELS", "torch")
            processes.start_role("pnode", "--bootstrap", address)
        with dcnr.connect(address) as net:
            add_base(net, tmp_path)
            until(net.nodes)
            assert "1 PNode: without the native kernels" in asyncio.run(why_no_replica(address))
    finally:
        processes.end()
