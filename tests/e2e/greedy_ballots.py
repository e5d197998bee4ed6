"""The command line of a network that decodes short ballots greedily. With a gateway's secret seeds, a test could not tell whose answer is whose.

Its gateway also lets go of idle models soon, because a release cannot be deleted before that. The leases of replicas stay long.
"""

import sys

from dcnr.base.limits import LIMITS
from dcnr.protocol.messages import Sampling
from tests.e2e import short_ballots

SERVING_TTL_S = 8.0


def main():
    if sys.argv[1] == "gateway":
        from dcnr.gateway import ballots

        object.__setattr__(LIMITS, "serving_ttl_s", SERVING_TTL_S)
        ballots.SAMPLING = Sampling(temperature=0.0)
    short_ballots.main()


if __name__ == "__main__":
    main()
