"""``dcnr bench membership``: detection time, false positives and traffic of the gossip's failure detector.

The communities are simulated, so the figures do not depend on this machine.
"""

from __future__ import annotations

from statistics import median, quantiles
from typing import Any

from dcnr.devtools.sim.membership import SimulatedCommunity

SIZES_S = {100: 7200.0, 1000: 900.0, 10_000: 120.0}
"""Numbers of peers, and how long each community is observed: some 60 to 100 peers are lost in this time."""
ORCHESTRATORS = 5
LOSS, SLOW, CHURN_PER_HOUR = 0.01, 0.05, 0.3
JOINING_S, SETTLED_S = 40.0, 35.0
NOTICED_S = 30.0
"""Extra time after the churn ends, in which the last losses can be detected. Those detected later are not counted."""
MEDIAN_GOAL_S, BYTES_GOAL = 15.0, 4000.0


def measure(rounds: int) -> list[dict[str, Any]]:
    """Return five figures for each community size."""
    return [figure for size in SIZES_S for figure in _figures(size, rounds)]


def _figures(size: int, rounds: int) -> list[dict[str, Any]]:
    delays_s: list[float] = []
    mistakes: list[float] = []
    bytes_per_s: list[float] = []
    for seed in range(rounds):
        community = SimulatedCommunity(orchestrators=ORCHESTRATORS, seed=seed, loss=LOSS, slow=SLOW)
        for _ in range(size - ORCHESTRATORS):
            community.after(JOINING_S * community.random.random(), community.start)
        community.run(JOINING_S + SETTLED_S)
        begun, observed_s = community.now, SIZES_S[size]
        sent = {peer.id: peer.sent_bytes for peer in community.living()}
        community.churn(CHURN_PER_HOUR, until=begun + observed_s)
        community.run(observed_s + NOTICED_S)
        delays_s += [delay for peer in community.peers.values() if not peer.alive for delay in peer.noticed_s.values()]
        mistakes.append(community.mistakes / (size * observed_s / 3600))
        stayed = [peer for peer in community.living(older_s=community.now - begun) if peer.id in sent]
        bytes_per_s += [(peer.sent_bytes - sent[peer.id]) / (community.now - begun) for peer in stayed]
    against = (
        f"{size} simulated peers, {ORCHESTRATORS} of them orchestrators; {CHURN_PER_HOUR:.0%} of the PNodes replaced in an hour, "
        f"{LOSS:.0%} of the messages lost, {SLOW:.0%} of the PNodes slow"
    )
    p99_s = quantiles(delays_s, n=100)[98]
    return [
        {
            "bench": "membership",
            "figure": "detection_median",
            "value": round(median(delays_s), 2),
            "unit": "s",
            "against": against,
            "goal": MEDIAN_GOAL_S,
            "holds": median(delays_s) <= MEDIAN_GOAL_S,
            "samples": [round(delay, 2) for delay in delays_s[:1000]],
        },
        {"bench": "membership", "figure": "detection_p99", "value": round(p99_s, 2), "unit": "s", "against": against},
        {
            "bench": "membership",
            "figure": "false_positives",
            "value": round(sum(mistakes) / rounds, 5),
            "unit": "per node-hour",
            "against": against,
            "samples": mistakes,
        },
        {
            "bench": "membership",
            "figure": "sent_mean",
            "value": round(sum(bytes_per_s) / len(bytes_per_s)),
            "unit": "bytes/s",
            "against": against,
        },
        {
            "bench": "membership",
            "figure": "sent_most",
            "value": round(max(bytes_per_s)),
            "unit": "bytes/s",
            "against": against,
            "goal": BYTES_GOAL,
            "holds": max(bytes_per_s) <= BYTES_GOAL,
        },
    ]
