"""Prepares a recomputing process for the numeric class of the results that it checks."""

from __future__ import annotations

from dcnr.compute.training.engine import Engines
from dcnr.compute.training.environment import adopt_class
from dcnr.model.int8_base import INT8_CLASS
from dcnr.pnode.process.int8_training import chosen_engines
from dcnr.pnode.process.serving_threads import serving_threads


def all_cores() -> Engines:
    """Returns the engines for an int8 base. Their number of threads changes no bit."""
    return chosen_engines(serving_threads(0))


def adopt(numeric_class: str, threads: int, portable: bool, *, int8_base: bool) -> str:
    """Returns the class in which this process computes a session, which is ``numeric_class`` if it can: see :func:`adopt_class`. With an
    int8 base it is the same on every machine, or else the known-answer test of :func:`all_cores` raises before anything is computed."""
    return INT8_CLASS if int8_base else adopt_class(numeric_class, threads, portable)
