"""The entry point of an orchestrator's process: checks its options, and runs it in its home."""

from __future__ import annotations

from typing import NoReturn

from dcnr.base.keywords import function_of
from dcnr.errors import UsageError
from dcnr.orchestrator.process.options import OrchestratorOptions
from dcnr.runtime.home.addresses import is_local
from dcnr.runtime.process import flat_memory
from dcnr.runtime.process.lifecycle import (
    end_process,
    process_in,
)
from dcnr.runtime.store.reserve import release_if_full


@function_of(OrchestratorOptions)
def run_orchestrator(options: OrchestratorOptions) -> NoReturn:
    """Run an orchestrator with its data service until it gets a signal, then exit the process.

    It serves the community whose charter is in the store, unless it is ``insecure``. Raises :class:`AddressInUse`, :class:`UsageError`,
    :class:`Unavailable` (home), :class:`~dcnr.errors.StoreError`.
    """
    local = is_local(options.listen)
    if options.insecure and (options.charters or options.commands):
        raise UsageError("--insecure cannot be combined with --charter and --commands, which are for communities")
    if options.upnp and (options.insecure or local):
        raise UsageError(
            "--upnp lets others in through your router, so it needs --listen with an address that other machines reach, such as "
            "0.0.0.0:50050, and cannot be combined with --insecure"
        )
    release_if_full(options.home / "store")
    with process_in(options.home) as (folder, sink):
        from dcnr.orchestrator.process.primary import (
            OrchestratorProcess,  # It loads gRPC, which `process_in` configures.
        )

        code = flat_memory.run(OrchestratorProcess(options, folder, sink).run())
    # Do not exit normally: the interpreter would wait for calls to a store that does not answer.
    end_process(code)
