"""Executors for tokenization: a thread pool in this process, or a Dask cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from importlib.metadata import PackageNotFoundError, version
from typing import Any

from dcnr.base.installation import extra_command
from dcnr.compute.datasets.text.tokenizer import Tokenizer
from dcnr.errors import DCNRError, Unavailable, Unreachable, UsageError

THREADS_MOST = 64
CONNECT_S = 10.0
RETRIES = 3
"""Retries of a failed batch on another worker, besides Dask's own retries for lost workers."""


@dataclass(frozen=True, slots=True)
class Workers:
    executor: Executor
    threads: int
    tokenizer: Any
    """The tokenizer argument for tasks: the tokenizer itself, or a Dask future of it."""


@contextmanager
def workers(tokenizer: Tokenizer, scheduler: str) -> Iterator[Workers]:
    """Yields an executor for tokenization: the Dask cluster at the address ``scheduler``, or local threads for ''.

    Raises :class:`UsageError` without Dask, :class:`Unreachable` for a silent scheduler, :class:`Unavailable` for unusable workers.
    """
    if not scheduler:
        threads = min(os.cpu_count() or 1, THREADS_MOST)
        with ThreadPoolExecutor(threads, thread_name_prefix="encode") as pool:
            yield Workers(pool, threads, tokenizer)
        return
    try:
        distributed: Any = import_module("distributed")
    except ImportError as error:
        raise UsageError(f"--dask {scheduler}: Dask is not installed here: {extra_command('dask')}") from error
    try:
        client = distributed.Client(scheduler, timeout=CONNECT_S, set_as_default=False)
    except (OSError, ValueError, ImportError) as error:
        raise Unreachable(f"Dask scheduler {scheduler} does not answer: {error}") from error
    with client:
        try:
            _check(scheduler, client.run(versions))
            threads = sum(client.nthreads().values())
            yield Workers(client.get_executor(retries=RETRIES), threads, client.scatter(tokenizer, broadcast=True))
        except (DCNRError, GeneratorExit):
            raise
        except Exception as error:  # Dask passes on what a worker raised, of any type.
            raise Unavailable(f"Dask cluster {scheduler}: {type(error).__name__}: {error}") from error


def versions() -> dict[str, str]:
    """Versions of the packages on which tokens depend; '' = not installed."""
    installed = dict.fromkeys(("dcnr", "tokenizers"), "")
    for package in installed:
        with suppress(PackageNotFoundError):
            installed[package] = version(package)
    return installed


def _check(scheduler: str, by_worker: dict[str, dict[str, str]]) -> None:
    """Raises :class:`Unavailable` unless there are workers, and all have this machine's versions."""
    if not by_worker:
        raise Unavailable(f"Dask cluster {scheduler} has no workers: start some with `dask worker {scheduler}`")
    here = versions()
    for worker, there in by_worker.items():
        for package, expected in here.items():
            if there[package] != expected:
                raise Unavailable(
                    f"Dask worker {worker} has {package} {there[package] or 'not installed'}, expected {expected} as on this "
                    "machine: other versions could give other tokens"
                )
