"""The sans-IO interface between state machines, which decide, and drivers, which act.

A state machine is plain Python without I/O, clock or randomness. It receives an :class:`Event` and the time, and returns what to do
(:class:`Effect`). The driver performs effects and reports their completion as events. Effects are not ordered, except :class:`Compute` on
one worker and :class:`Send` within one priority class of one connection. An action that must follow X is returned in response to X's
completion event. Tensors never enter a state machine, only :class:`TensorRef`.
"""

# ruff: noqa: F403

from dcnr.protocol.machine.core import *
from dcnr.protocol.machine.orchestrator import *
from dcnr.protocol.machine.serving import *
from dcnr.protocol.machine.transfers import *
