"""Both ranks of the pipelining benchmark, forked from one process that has loaded torch's compilers, which takes most of their time.

``python -m tests.cli.ranks FOLDER STAGE STAGE``: their requests are in ``FOLDER/requests``, and their answers go to ``FOLDER/answers-0``
and ``FOLDER/answers-1``.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench import train_baselines


def main() -> None:
    folder, *stages = sys.argv[1:]
    prepare(1)
    import torch.distributed.pipelining  # noqa: F401

    for rank in range(len(stages)):
        if os.fork() == 0:  # noqa: TID251 - Nothing here uses gRPC.
            with Path(folder, "requests").open() as sys.stdin:
                answers = list(train_baselines.pipelining(rank, str(Path(folder, "rendezvous")), stages))
            Path(folder, f"answers-{rank}").write_text(json.dumps(answers))
            return
    codes = [os.waitstatus_to_exitcode(os.wait()[1]) for _ in stages]
    sys.exit(max(map(abs, codes)))


if __name__ == "__main__":
    main()
