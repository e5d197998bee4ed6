"""The command line of a gateway that decodes ballots greedily. With its secret seeds, a test could not tell whose answer is whose."""

import sys

from dcnr.cli import main as cli
from dcnr.protocol.messages import Sampling


def main():
    if sys.argv[1] == "gateway":
        from dcnr.gateway import ballots

        ballots.SAMPLING = Sampling(temperature=0.0)
    cli.main()


if __name__ == "__main__":
    main()
