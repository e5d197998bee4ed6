"""The command line of a network that decodes short ballots greedily. With a gateway's secret seeds, a test could not tell whose answer is whose.

It also unloads idle models soon, because a release cannot be deleted before that.
"""

import sys

from dcnr.config import LIMITS
from dcnr.protocol.messages import Sampling
from tests.e2e import short_ballots

SERVING_TTL_S = 40.0


def main():
    object.__setattr__(LIMITS, "serving_ttl_s", SERVING_TTL_S)
    if sys.argv[1] == "gateway":
        from dcnr.gateway import ballots

        ballots.SAMPLING = Sampling(temperature=0.0)
    short_ballots.main()


if __name__ == "__main__":
    main()
