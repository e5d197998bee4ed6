"""What happens to the machines of the tutorial's club. Each disturbance is a context manager, at whose end the target is back."""

import signal
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from dcnr.runtime.home.home_lock import named_user
from tests.waiting import until

SERVICES = {
    "orchestrator": ("server", ["orchestrator"]),
    "gateway": ("server", ["gateway"]),
    "server": ("server", ["orchestrator", "gateway"]),
    "laptop": ("ana", ["join"]),
    "volunteer": ("ben", ["join"]),
}
"""The club's machine and its services, for each target but the router."""
TARGETS = *SERVICES, "router"
STOP, KILL, FREEZE = "stop", "kill", "freeze"


def disturb(internet, club, target, way):
    if target == "router":
        return _renumbered(internet, club, way)
    owner, services = SERVICES[target]
    machine = getattr(club, owner)
    if way == STOP:
        return stopped(machine, services)
    # The kernel answers for a single process, and closes its connections. A whole machine falls silent.
    silent = None if target in ("orchestrator", "gateway") else machine.host
    return (_killed if way == KILL else _frozen)(machine, services, silent)


@contextmanager
def stopped(machine, services):
    for service in reversed(services):
        machine.run(f"dcnr service stop {service}")
    yield
    _start(machine, services)


@contextmanager
def _killed(machine, services, silent):
    with _filtered(silent, "drop"):
        processes = _signal(machine, services, signal.SIGKILL)
        until(lambda: not any(map(_is_alive, processes)))
        yield
    _start(machine, services)


@contextmanager
def _frozen(machine, services, silent):
    processes = _signal(machine, services, signal.SIGSTOP)
    with _filtered(silent, "drop"):
        yield
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.resume()


@contextmanager
def _renumbered(internet, club, way):
    """The laptop's router goes offline, and comes back with other addresses. Only when it is stopped, it tells the laptop so."""
    router = club.routers["ana"]
    with _filtered(router, "reject" if way == STOP else "drop"):
        if way == KILL:
            router.run("ip", "link", "set", "lan", "down")
        yield
        club.routers["ana"] = internet.renumber(router)
        router.run("ip", "link", "set", "lan", "up")
        router.run("ip", "address", "replace", "fd07::1/64", "dev", "lan", "nodad")


def _start(machine, services):
    """Does what the service manager does at a boot."""
    for command in [machine.start(f"dcnr service start {service}") for service in services]:
        command.finish()


@contextmanager
def _filtered(host, verdict):
    """In the block, the host drops or rejects all packets of other machines. ``None`` = no host does."""
    if host is None:
        yield
        return
    rules = {"input": 'iifname != "lo" drop', "output": 'oifname != "lo" meta l4proto tcp drop', "forward": verdict}
    chains = (f"chain {hook} {{ type filter hook {hook} priority -10; {rule}; }}" for hook, rule in rules.items())
    host.run("nft", "-f", "-", stdin="table inet away {\n" + "\n".join(chains) + "\n}")
    yield
    host.run("nft", "delete", "table", "inet", "away")


def _signal(machine, services, number):
    """Sends a signal to all processes of the services, their watchdogs first, and returns them."""
    folder = Path(machine.variables["XDG_STATE_HOME"], "dcnr", "services")
    watchdogs = [psutil.Process(named_user(folder / service)) for service in services]
    processes = [*watchdogs, *(child for watchdog in watchdogs for child in watchdog.children(recursive=True))]
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
    return processes


def _is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False
