"""Entry point for ``dcnr bench trust``: the command line, patched to audit all steps of every PNode."""

from __future__ import annotations

from dcnr.cli.main import main
from dcnr.orchestrator.audit.auditors import Auditors

if __name__ == "__main__":
    Auditors.rate = lambda self, peer: 1.0  # type: ignore[method-assign]
    main()
