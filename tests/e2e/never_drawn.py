"""The command line of an orchestrator whose draws select no training, so that only idle audits find a lie."""

from dcnr.cli import main as cli
from dcnr.trust.ledger import Ledger


def main():
    Ledger.rate = lambda ledger, peer, trusted: 0.0
    cli.main()


if __name__ == "__main__":
    main()
