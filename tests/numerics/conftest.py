"""One thread and the settings of a PNode, before any test makes a tensor."""

from dcnr.compute.environment import prepare

prepare(1)
