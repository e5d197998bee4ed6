"""The command line of a gateway that decodes short ballots greedily. With its secret seeds, a test could not tell whose answer is whose."""

import sys

from dcnr.protocol.messages import Sampling
from tests.e2e import short_ballots


def main():
    if sys.argv[1] == "gateway":
        from dcnr.gateway import ballots

        ballots.SAMPLING = Sampling(temperature=0.0)
    short_ballots.main()


if __name__ == "__main__":
    main()
