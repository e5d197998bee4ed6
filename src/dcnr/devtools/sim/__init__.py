"""The simulator: runs the real state machines in virtual time, with faults from a seed, and checks invariants."""

from dcnr.devtools.sim.lost_store import run_lost_store
from dcnr.devtools.sim.patching import Patch
from dcnr.devtools.sim.run import SeedResult, run, run_seed
from dcnr.devtools.sim.scenario import Only
from dcnr.devtools.sim.shrink import Shrunk, shrink

__all__ = ["Only", "Patch", "SeedResult", "Shrunk", "run", "run_lost_store", "run_seed", "shrink"]
