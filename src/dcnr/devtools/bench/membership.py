"""``dcnr bench membership``: detection time, false positives and traffic of the gossip's failure detector.

The communities are simulated, so the figures do not depend on this machine.
"""

from __future__ import annotations

from statistics import median, quantiles

from dcnr.devtools.bench.harness import Figure, short_figure
from dcnr.devtools.sim.membership import SimulatedCommunity

SIZES_S = {100: 7200.0, 1000: 900.0, 10_000: 120.0}
"""Simulated seconds for which a community is observed, by its number of peers: some 60 to 100 peers are lost in this time."""
ORCHESTRATORS = 5
LOSS, SLOW, CHURN_PER_HOUR = 0.01, 0.05, 0.3
JOINING_S, SETTLED_S = 40.0, 35.0
NOTICED_S = 30.0
"""Extra time after the churn ends, in which the last losses can be detected. Those detected later are not counted."""
MEDIAN_GOAL_S, BYTES_GOAL = 15.0, 4000.0


def measure(rounds: int) -> list[Figure]:
    """Return the failure detection times, false positives and gossip traffic for each community size."""
    return [line for size in SIZES_S for line in _figures(size, rounds)]


def _figures(size: int, rounds: int) -> list[Figure]:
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
    samples = [round(delay, 2) for delay in delays_s[:1000]]
    return [
        short_figure(
            "detection_median", median(delays_s), "s", against, digits=2, at_most=MEDIAN_GOAL_S, samples=samples
        ),
        short_figure("detection_p99", quantiles(delays_s, n=100)[98], "s", against, digits=2),
        short_figure("false_positives", sum(mistakes) / rounds, "per node-hour", against, digits=5, samples=mistakes),
        short_figure("sent_mean", sum(bytes_per_s) / len(bytes_per_s), "bytes/s", against, digits=None),
        short_figure("sent_most", max(bytes_per_s), "bytes/s", against, digits=None, at_most=BYTES_GOAL),
    ]
