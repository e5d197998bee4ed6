"""The public entry points for programs that start an orchestrator or a PNode, re-exported from :mod:`dcnr.roles`."""

from dcnr.compute.environment import measure_kernels as measure_kernels
from dcnr.data.remote.opening import open_sources as open_sources
from dcnr.roles import graph as graph
from dcnr.roles.orchestrator import run_orchestrator as run_orchestrator
from dcnr.roles.pnode import run_pnode as run_pnode
from dcnr.roles.pnode_options import REACHABILITY as REACHABILITY
from dcnr.roles.state import client_key as client_key
from dcnr.roles.state import joined_home as joined_home
from dcnr.roles.state import state_folder as state_folder
from dcnr.system.settings import PAUSED as PAUSED
