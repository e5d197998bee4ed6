"""One thread and the settings of a PNode, before any test makes a tensor."""

from dcnr.compute.training.environment import prepare
from tests.portable import HAS_TORCH

if HAS_TORCH:
    prepare(1)
