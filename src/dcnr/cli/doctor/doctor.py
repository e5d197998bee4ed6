"""``dcnr doctor``: check a machine, and say how to fix what is wrong."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from json import dumps, loads
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.installation import TORCH, has_torch, pip_command, torch_command
from dcnr.base.limits import LIMITS, TORCH_CPU_INDEX
from dcnr.base.platform import files, machine
from dcnr.base.platform.shell import quote
from dcnr.cli.connection import find_network, open_client, running_networks
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import EXIT_FAILURE, duration, moment, print_json, print_result, printable, say, size
from dcnr.errors import ComputeError, DCNRError, StoreError, UsageError
from dcnr.model.weight_formats import DEFAULT_FORMAT
from dcnr.pnode.process.options import REACHABILITY
from dcnr.runtime.home.home_lock import user_of
from dcnr.runtime.home.ports import is_free
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo

ORCHESTRATOR_PORT = 50050
PNODE_PORT = 50051
LOOPBACK = ("localhost", "127.0.0.1")
MAX_CLOCK_SKEW_S = 120.0
"""Largest clock skew that is not reported. Amazon's S3 refuses 15 minutes; synchronized clocks differ by less than a second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """Result of one diagnostic check. ``fix``: advice, empty if there is no problem. ``fatal``: nothing works until it is fixed."""

    name: str
    found: str
    fix: str = ""
    fatal: bool = False


def check_python() -> Check:
    return Check(name="python", found=".".join(map(str, sys.version_info[:3])))


def check_torch() -> Check:
    """Import torch, which is the only proof that the build works on this machine."""
    try:
        import torch
    except (ImportError, OSError) as error:
        if has_torch():
            repair = pip_command("--force-reinstall", TORCH, "--index-url", TORCH_CPU_INDEX)
            return Check(name="torch", found=str(error), fix=f"repair it, or remove it: {repair}", fatal=True)
        found = "not installed, so a PNode here serves models and fine-tunes them on quantized weights, but trains no others"
        return Check(name="torch", found=found, fix=torch_command())
    return Check(name="torch", found=f"{torch.__version__}, {torch.backends.cpu.get_cpu_capability()}")


def check_kernels() -> Check:
    """Compile the inference kernels and run their known-answer test, as a serving process does."""
    from dcnr.pnode.process.serving import FALLBACK, chosen_backend

    try:
        backend = chosen_backend(DEFAULT_FORMAT.name, 1)
    except UsageError as error:
        return Check(name="kernels", found=str(error), fix="correct or unset the variable: no model is served")
    if backend.target is None:
        return Check(name="kernels", found=f"not used: {backend.fallback}", fix=f"correct that on a PNode: {FALLBACK}")
    code = f"{backend.target.name} code for {backend.target.cpu}"
    if backend.target.arm:
        code += f" with {backend.target.arm}"
    return Check(name="kernels", found=f"{DEFAULT_FORMAT.name}, {code}; the self-test has passed")


def check_int8_training() -> Check:
    """Compile the training kernels and run their known-answer test, as a PNode does before it trains on int8 weights."""
    from dcnr.pnode.process.int8_training import chosen_engines

    try:
        chosen_engines(1)()
    except ComputeError as error:
        return Check(
            name="training",
            found=str(error),
            fix="remove that cause. Until then, a PNode here trains LoRA only on a float32 base",
        )
    return Check(name="training", found="LoRA on int8 weights; the self-test has passed")


def check_port(name: str, port: int) -> Check:
    if is_free(port):
        return Check(name=name, found=f"{port} is free")
    for ours in running_networks():
        if any(address.endswith(f":{port}") for address in ours.address.split(",")):
            return Check(name=name, found=f"{port} is used by `dcnr up` (process {ours.pid})")
    if port == PNODE_PORT:
        return Check(name=name, found=f"{port} is in use: a PNode uses the next free one")
    return Check(
        name=name,
        found=f"{port} is in use",
        fix=f"end the program that listens there, or use --listen 127.0.0.1:{port + 100}",
    )


def check_proxy(environment: Mapping[str, str]) -> Check:
    """Warn of a proxy that also applies to loopback: it breaks other local tools. DCNR's own links do not use it."""
    names = ("grpc_proxy", "https_proxy", "http_proxy", "all_proxy")
    proxies = {name: environment[name] for name in names if environment.get(name)}
    if not proxies:
        return Check(name="proxy", found="none")
    spared = {part.strip() for part in environment.get("no_proxy", environment.get("NO_PROXY", "")).split(",")}
    listing, hosts = ", ".join(proxies), ",".join(sorted(spared - {""} | {*LOOPBACK}))
    if "*" in spared or spared.issuperset(LOOPBACK):
        return Check(name="proxy", found=f"{listing}, but not for this machine itself")
    return Check(
        name="proxy",
        found=f"{listing}, also for connections to this machine itself",
        fix=f"$env:no_proxy = '{hosts}'" if sys.platform == "win32" else f"export no_proxy={hosts}",
    )


def check_disk() -> Check:
    folder = state_folder()
    while not folder.exists():
        folder = folder.parent
    free = shutil.disk_usage(folder).free
    fix = "free some space, or give another folder with --home" if free < 2 << 30 else ""
    if not os.access(folder, os.W_OK):
        fix = f"give another folder with --home, because {folder} cannot be written"
    return Check(name="disk", found=f"{size(free)} free at {folder}", fix=fix)


def check_cache(environment: Mapping[str, str]) -> Check:
    """Reports the size of the user's cache of packed weights and compiled kernels, and the command that frees it."""
    folder, size_bytes = machine.cache_folder(environment), 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):  # A running program may have deleted the file.
                size_bytes += Path(parent, name).lstat().st_size
    if not size_bytes:
        return Check(name="cache", found=f"nothing in {folder}")
    remove = "Remove-Item -Recurse" if sys.platform == "win32" else "rm -r"
    content = f"{size(size_bytes)} of packed weights and kernels, which are made again when needed"
    return Check(name="cache", found=f"{content}. To free it: {remove} {quote(str(folder))}")


def check_system(home: Path | None) -> Iterator[Check]:
    """Reports the guarantees that the system cannot give, and those that the home's folder, which need not exist yet, would lack."""
    folder = (home or state_folder()).resolve()
    problems = files.limitations(next(each for each in (folder, *folder.parents) if each.exists()))
    synchronized = os.environ.get("ONEDRIVE")
    if synchronized and folder.is_relative_to(Path(synchronized).resolve()):
        problems.append(f"{folder} is inside OneDrive, which uploads the keys and holds files open")
    yield from (Check(name="home", found=found, fix="give another folder with --home") for found in problems)
    yield from (Check(name="limitation", found=found) for found in machine.limitations())


def check_machine() -> Check:
    import psutil

    from dcnr.base.platform.available_memory import available_bytes
    from dcnr.base.platform.cores import usable_cores

    total, available = psutil.virtual_memory().total, available_bytes()
    few = available < 2 * LIMITS.pnode_overhead_bytes
    fix = f"end other programs. A PNode needs {size(LIMITS.pnode_overhead_bytes)} and the memory of its VNodes"
    found = f"{usable_cores()} cores, {size(total)} memory, {size(available)} available"
    return Check(name="machine", found=found, fix=fix if few else "")


def check_store(url: str) -> Check:
    """Test a store as an orchestrator does at its start, races included, but create none."""
    import asyncio

    from dcnr.runtime.store.opening import examine_store

    try:
        store, created = asyncio.run(examine_store(url, os.environ))
    except (StoreError, UsageError) as error:
        return Check(name="store", found=str(error), fix="correct --store, or see docs/guides/storage.md", fatal=True)
    return Check(
        name="store", found=f"{store} can be used" + (f": `dcnr up` would create {created}" if created else "")
    )


def check_network(given: str | None) -> Iterator[Check]:
    """Checks the network's response, clock and PNode pairs. Yields nothing if no network is given, running or joined."""
    from dcnr.runtime.home import clock

    try:
        address = find_network(given)
    except DCNRError:
        return
    try:
        with open_client(address) as client:
            before = clock.unix_s()
            status = client.status()
            after = clock.unix_s()
            nodes = client.nodes()
    except DCNRError as error:
        fix = "start the network, correct --network, or let the router and the firewall allow new outgoing connections"
        yield Check(name="network", found=str(error), fix=fix, fatal=bool(given or running_networks()))
        return
    yield Check(name="network", found=f"orchestrator {status.descriptor.peer[:12]} answers")
    yield check_clock(status.unix_s, before, after)
    yield from check_routes(nodes)
    yield from check_pairs(nodes)


def check_clock(theirs: float, before: float, after: float) -> Check:
    """Checks the skew to the orchestrator's clock, whose time ``theirs`` was read between ``before`` and ``after`` of ours (seconds).
    Training does not depend on wall clocks, but invites, certificates, quarantines and stores do."""
    ahead = max(0.0, before - theirs) or min(0.0, after - theirs)
    ours, other = moment(after), moment(theirs)
    if abs(ahead) <= MAX_CLOCK_SKEW_S:
        return Check(name="clock", found=f"{ours}, same as the orchestrator's")
    return Check(
        name="clock",
        found=f"{ours}, {duration(abs(ahead))} {'ahead of' if ahead > 0 else 'behind'} the orchestrator's, {other}",
        fix="set the clock that is wrong (on Linux: timedatectl set-ntp true). Training is not affected, but times in logs and "
        "lists are wrong, and an S3 store refuses clients whose clocks differ too much",
    )


def _homes(given: Path | None) -> list[Path]:
    """Returns the ``given`` home folder of a PNode or those within it, or else the default ones and those of the running `dcnr up`."""
    if given:
        return [given, *sorted(given.glob("pnode-*"))]
    of_networks = (home for note in running_networks() for home in sorted(note.home.glob("pnode-*")))
    return [state_folder() / "joined", state_folder() / "pnode", *of_networks]


def check_gpu(home: Path | None = None) -> Iterator[Check]:
    """Reports the newest state of each PNode's GPU, and an NVIDIA GPU that torch's build cannot use."""
    from dcnr.cli.doctor.device import advice
    from dcnr.cli.doctor.nvidia import build_advice, find_card
    from dcnr.pnode.process import gpu

    reports = list(filter(None, map(gpu.GpuReport.load, _homes(home))))
    for report in reports:
        passed = f"has passed its self-test, with {size(report.memory_bytes)}"
        state = f"is not used, and the CPU computes: {report.failure}" if report.failure else passed
        yield Check(name="gpu", found=printable(f"{report.name or report.device} {state}"), fix=advice(report))
    card = None if reports else find_card()
    if card:
        if check_torch().fix or not gpu.is_torch_built_for_gpus():
            lack = "built without CUDA" if has_torch() else "not installed"
            found = f"{card.name}, which sessions with --exact mixed could use, but torch is {lack}"
            yield Check(name="gpu", found=found, fix=build_advice(card))
        else:
            yield Check(name="gpu", found=f"{card.name}: `dcnr doctor --device` tests it")


def check_gpu_serving() -> Iterator[Check]:
    """Says what a machine with a GPU needs to serve on it."""
    from dcnr.cli.doctor.present_gpu import present_gpu
    from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE
    from dcnr.pnode.process.serving_gpu import has_llama_cpp, install_advice

    name = printable(present_gpu()) or ("a GPU" if os.environ.get(FOLDER_VARIABLE) and not has_llama_cpp() else "")
    if not name:
        return
    if has_llama_cpp():
        state, fix = "and llama.cpp: --gpu serves on it, and `dcnr doctor --device` tests it", ""
    else:
        state, fix = "on which --gpu could serve, but llama.cpp's library is missing", install_advice()
    yield Check(name="gpu serving", found=f"{name}, {state}", fix=fix)


def check_reachability(given: Path | None = None) -> Iterator[Check]:
    """Reports how peers reach each PNode on this machine, as recorded in its home folder."""
    from dcnr.community.membership.reachability import UNREACHABLE

    for home in _homes(given):
        try:
            verdict = loads((home / REACHABILITY).read_bytes())
        except FileNotFoundError:
            continue
        if not user_of(home):
            continue
        found = f"{verdict['state']}: {verdict['reason']}"
        if verdict["state"] != UNREACHABLE and verdict["advice"]:
            found += f" ({verdict['advice']})"
        yield Check(name="reachability", found=found, fix=verdict["advice"] if verdict["state"] == UNREACHABLE else "")


def check_routes(nodes: Sequence[NodeInfo]) -> Iterator[Check]:
    """Reports the PNodes that clients cannot reach, which these may not notice themselves."""
    from dcnr.community.membership.names import name_of

    for info in nodes:
        if info.route_problem:
            yield Check(
                name="pnode route",
                found=printable(f"clients cannot reach {name_of(info)}: {info.route_problem}"),
                fix=f"its router and firewall must allow new outgoing connections, or forward its port ({PNODE_PORT} by default). "
                "A restart of the router may help",
            )


def check_pairs(nodes: Sequence[NodeInfo]) -> Iterator[Check]:
    """Reports pairs of PNodes that recently failed to connect to each other, with the reason from each side."""
    reasons = {(node.descriptor.peer, other.peer): other.reason for node in nodes for other in node.unreachable}
    for pair in sorted({(min(pair), max(pair)) for pair in reasons}):
        attempts = [
            f"{one[:12]} to {other[:12]}: {reasons.get((one, other), 'not tried')}" for one, other in (pair, pair[::-1])
        ]
        yield Check(
            name="pnode pair",
            found=f"{pair[0][:12]} and {pair[1][:12]} could not meet. {'. '.join(attempts)}",
            fix="run `dcnr doctor` on both machines: it says how others reach them. Until they meet, they get neighbouring "
            "VNodes only if there is no other place",
        )


def check_computing(minutes: float) -> Check:
    from dcnr.base.platform.available_memory import available_bytes
    from dcnr.base.platform.cores import usable_cores
    from dcnr.cli.doctor.computing import examine

    report = examine(60 * minutes, usable_cores(), available_bytes())
    compared = f"{report.results:,} results and {size(report.memory_bytes)} of memory"
    if not report.faults:
        return Check(name="computing", found=f"{compared} were the same every time")
    return Check(
        name="computing",
        found=f"{compared} were compared, and not all were the same: {'; '.join(report.faults)}",
        fix="this machine cannot take part in training. Usual causes are overclocking, heat and faulty memory: set the clocks of "
        "processor and memory to their normal values, clean the fans, and test the memory (memtest86+)",
        fatal=True,
    )


def checks(store: str | None, network: str | None, home: Path | None = None) -> Iterator[Check]:
    yield check_python()
    yield check_torch()
    yield check_kernels()
    yield check_int8_training()
    yield check_port("orchestrator port", ORCHESTRATOR_PORT)
    yield check_port("pnode port", PNODE_PORT)
    yield check_proxy(os.environ)
    yield check_disk()
    yield check_cache(os.environ)
    yield check_machine()
    yield from check_system(home)
    yield from check_gpu(home)
    yield from check_gpu_serving()
    yield from check_reachability(home)
    yield from check_network(network)
    if store is not None:
        yield check_store(store)


def _numeric(against: Path | None, json: bool) -> None:
    from dcnr.cli.doctor.numeric import compare, measure, read

    if against is None:
        print_json(measure())
        return
    there = read(against)
    comparison = compare(measure(), there)
    if json:
        print_json(comparison)
    elif comparison["equal"]:
        say(f"equal: this machine and that of {against} are of one portable numeric class")
    else:
        say(f"not equal: this machine and that of {against} are of different portable numeric classes")
        for fact in comparison["facts"]:
            say(f"  only one machine has {fact}")
        for name in comparison["differ"]:
            say(f"  the results of kernel {name} differ")
    if not comparison["equal"]:
        raise typer.Exit(EXIT_FAILURE)


def _device(device: str, json: bool) -> None:
    from dcnr.cli.doctor.device import device_report
    from dcnr.runtime.local.devices import check_device

    report = device_report(check_device(device))
    print_result(json, report, dumps(report, indent=1))
    if not report["passed"]:
        raise typer.Exit(EXIT_FAILURE)


def doctor(
    store: Annotated[
        str | None, typer.Option(metavar="URL", help="Also check this store: a folder or s3://bucket/prefix.")
    ] = None,
    numeric: Annotated[
        bool,
        typer.Option(
            "--numeric", help="Only print a hash of the result of each portable kernel on this machine, as JSON."
        ),
    ] = False,
    against: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="With --numeric: list the kernels that differ from this output of another machine."
        ),
    ] = None,
    compute: Annotated[
        bool,
        typer.Option(
            "--compute",
            help="Only check whether all cores, and up to half of the free memory, always give the same results.",
        ),
    ] = False,
    minutes: Annotated[float, typer.Option(min=0.0, help="With --compute: duration of the test.")] = 1.0,
    device: Annotated[
        str | None,
        typer.Option(
            "--device",
            metavar="[DEVICE]",
            help="Only test a GPU (auto, cuda:N, mps or vulkan:N) for training and serving, and print a report that you can send in. Without DEVICE: auto.",
        ),
    ] = None,
    home: Annotated[
        Path | None, typer.Option(help="The home folder of the PNode or of `dcnr up` to check, if it was given one.")
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Check this machine, and say how to fix problems.

    Also checks the network if one is given or runs here. Exits with 1 if something essential is missing, if --against
    finds a difference, or if the GPU fails --device.
    """
    if against is not None and not numeric:
        raise UsageError(f"--against {against} needs --numeric")
    if numeric:
        _numeric(against, json)
        return
    if device is not None:
        _device(device, json)
        return
    fatal = False
    for check in [check_computing(minutes)] if compute else checks(store, network, home):
        fatal = fatal or check.fatal
        if json:
            print_json({"check": check.name, "ok": not check.fix, "found": check.found, "mend": check.fix})
            continue
        if check.fatal:
            result = "error"
        elif check.fix:
            result = "warning"
        else:
            result = "note" if check.name == "limitation" else "ok"
        say(f"{result:<7} {check.name:<18} {check.found}")
        if check.fix:
            say(f"{'':<26} To fix this: {check.fix}")
    if fatal:
        raise typer.Exit(EXIT_FAILURE)
