"""The Python API in a real notebook."""

from __future__ import annotations

import pytest

CELLS = (
    "import dcnr, numpy as np\nlocal = dcnr.local(pnodes=1)\nnet = local.start()",
    """
g = dcnr.Graph("line")
y = g.linear(g.input("x", [2]), out_dim=1)
g.output("y", y)
g.cost("mse", y, target="t")
x = np.random.default_rng(0).normal(size=(400, 2))
run = net.train(g, {"x": x, "t": x @ [[2.0], [3.0]]}, steps=20, batch_size=32, optimizer=dcnr.AdamW(lr=0.1))
run""",
    "run.wait()",
    "np.asarray(run.losses).shape, net.session(run.id).history() == run.losses, local.start() is net",
    "net.forward(g, {'x': [[1, 0], [0, 1]]})['y'].shape",
    "local.stop()",
)


@pytest.mark.trial
def test_a_notebook_trains_with_a_progress_bar() -> None:
    nbformat, nbclient = pytest.importorskip("nbformat"), pytest.importorskip("nbclient")
    pytest.importorskip("ipykernel")
    cells = [nbformat.v4.new_code_cell(source) for source in CELLS]
    notebook = nbformat.v4.new_notebook(cells=cells)
    nbclient.NotebookClient(notebook, timeout=100, kernel_name="python3").execute()
    results = [[output.data["text/plain"] for output in cell.outputs if "data" in output] for cell in cells]
    printed = ["".join(output.get("text", "") for output in cell.outputs) for cell in cells]
    assert printed[0].splitlines()[-1].startswith("network at 127.0.0.1:")
    assert results[1][0].endswith(" of model 'line': 20 steps>")
    assert "| step 0 of 20" in printed[2]
    assert printed[2].splitlines()[-1].startswith("finished 20 steps, loss ")
    assert results[2][0].startswith("Finished(step=20, loss=")
    assert results[3:] == [["((20,), True, True)"], ["(2, 1)"], []]
    assert printed[3:] == ["", "", ""]
    assert "Warning" not in "".join(printed)
