"""Real processes, each with a root folder of its own; one torch thread here as in every PNode."""

from dcnr.compute.environment import prepare

prepare(1)
