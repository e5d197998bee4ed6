"""The command line of an orchestrator whose draws select no training, so that only idle audits find a lie. Its sessions wait for
them however slow the machine is."""

from dcnr.base.limits import LIMITS
from dcnr.cli import main as cli
from dcnr.community.trust.ledger import Ledger


def main():
    Ledger.rate = lambda ledger, peer, trusted: 0.0
    object.__setattr__(LIMITS, "idle_audit_wait_s", 1e6)
    cli.main()


if __name__ == "__main__":
    main()
