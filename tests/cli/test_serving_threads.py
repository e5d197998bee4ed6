"""The threads with which a PNode serves, and its priority in a local network."""

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.errors import Unavailable
from dcnr.model.analysis import analyse
from dcnr.model.templates import gpt
from dcnr.pnode.process.serving import serving_backend
from dcnr.runtime.process.kernel_choice import KERNELS


def pnode_of_up(tmp_path, monkeypatch, typed):
    """Returns the options with which `dcnr up` would run a PNode."""
    arguments, started = ["pnode"], {}

    def network(*_, threads, pnode_setup, **__):
        arguments.extend((f"--threads={threads}", *pnode_setup.arguments))
        raise Unavailable("no process is started")

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("dcnr.runtime.local.supervisor.LocalNetwork", network)
    monkeypatch.setattr("dcnr.pnode.process.main.run_pnode", started.update)
    CliRunner().invoke(app, ["up", *typed])
    CliRunner().invoke(app, arguments)
    return started


@pytest.mark.parametrize(("typed", "expected"), [((), (1, 0)), (("--threads=1",), (1, 1)), (("--threads=3",), (3, 3))])
def test_only_explicit_threads_of_a_local_network_limit_inference(tmp_path, monkeypatch, typed, expected):
    started = pnode_of_up(tmp_path, monkeypatch, typed)
    assert (started["threads"], started["serving_threads"]) == expected


@pytest.mark.parametrize(("typed", "expected"), [((), True), (("--no-low-priority",), False)])
def test_a_local_network_has_low_priority_unless_that_is_turned_off(tmp_path, monkeypatch, typed, expected):
    monkeypatch.delenv("DCNR_UP_LOW_PRIORITY")
    assert pnode_of_up(tmp_path, monkeypatch, typed)["low_priority"] is expected


@pytest.mark.parametrize(("kernels", "expected"), [("", [6, 12]), ("torch", [4, 8])])
def test_the_kernels_use_all_cores_and_torch_keeps_its_serving_classes(monkeypatch, kernels, expected):
    monkeypatch.setenv(KERNELS, kernels)
    model = analyse(gpt(layers=1, dim=4096, heads=32, vocab=90, context=40).definition())
    assert [serving_backend(model, "int8", cores).threads for cores in (6, 12)] == expected
