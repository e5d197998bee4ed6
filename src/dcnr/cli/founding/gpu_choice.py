"""The question of ``dcnr init`` about the GPU of the machine that runs the model."""

from __future__ import annotations

import sys

from dcnr.cli.doctor.present_gpu import present_gpu
from dcnr.cli.founding.questions import Interview, parse_yes
from dcnr.cli.show.output import warn
from dcnr.pnode.process.serving_gpu import has_llama_cpp, install_advice


def choose_gpu(interview: Interview, compute: bool) -> bool:
    """Returns whether the founder's PNode gets ``--gpu``. If that is this machine, it is only asked about a GPU that is there."""
    name = present_gpu() if compute else "its GPU"
    if "gpu" not in interview.answers and not (name and sys.stdin.isatty()):
        return False
    question = f"Should that machine answer on {name}? That is faster, but not reproducible."
    if not interview.answer("gpu", question, parse_yes, "no"):
        return False
    if not compute:
        warn("note: for --gpu, that machine needs llama.cpp. `dcnr doctor` there prints the command that installs it")
    elif not has_llama_cpp():
        warn(
            f"warning: the CPU answers until llama.cpp is installed, and the PNode is restarted:\n  {install_advice()}"
        )
    return True
