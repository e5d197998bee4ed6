"""Entry point for ``dcnr bench trust``: the command line, patched to audit all steps of every PNode."""

from __future__ import annotations

from dcnr.cli import main as cli
from dcnr.orchestrator.audit.auditors import Auditors


def main() -> None:
    Auditors.rate = lambda self, peer: 1.0  # type: ignore[method-assign]
    cli.main()


if __name__ == "__main__":
    main()
