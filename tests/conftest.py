"""What every test starts from: no settings of the developer's, one torch thread, no deadlines; the S3 server."""

import asyncio
import contextlib
import gc
import importlib
import os
import signal
import sys
import tempfile
from collections import Counter
from functools import cache

import pytest
import typer.main
import typer.testing
from hypothesis import HealthCheck, settings

from dcnr.compute.kernels.target import cache_in
from dcnr.runtime.local.forks import FORK_SERVERS, OFFER_PORTABLE
from tests import durations, fork_server, passes, portable
from tests.coroutines import pytest_pyfunc_call
from tests.passes import pytest_addoption
from tests.s3_server import _server, s3, s3_alone
from tests.sources import KERNEL_CACHE, ROOT, STARTUP

__all__ = ["_server", "pytest_addoption", "pytest_pyfunc_call", "s3", "s3_alone"]

for name in [name for name in os.environ if name.startswith(("DCNR_", "AWS_"))]:
    del os.environ[name]
# The portable worker process loads torch again, which takes seconds. Tests of mixed machines remove this.
os.environ[OFFER_PORTABLE] = "0"
# The PNodes of volunteers and of local networks would rest while the other tests use the processor.
os.environ["DCNR_JOIN_LOW_PRIORITY"] = os.environ["DCNR_UP_LOW_PRIORITY"] = "0"
# Before anything loads torch: the test processes share the cores, and the number of threads reaches bits.
os.environ["OMP_NUM_THREADS"] = os.environ["MKL_NUM_THREADS"] = "1"
# Threads of one process that wait for each other would take the cores from the other processes.
os.environ["OMP_WAIT_POLICY"] = "PASSIVE"
# Processes with another environment need other fork servers, which load torch again. scikit-learn sets the first two when it is imported.
os.environ.update(KMP_DUPLICATE_LIB_OK="True", KMP_INIT_AT_FORK="FALSE", MPLBACKEND="agg")
# Torch's CUDA build brings Triton, which no test needs. With frozen objects, it would report leaks when a process ends.
sys.modules["triton"] = None
# Torch's compilers set this one.
if sys.platform != "win32":
    os.environ.setdefault(
        "TORCHINDUCTOR_CACHE_DIR", os.path.join(tempfile.gettempdir(), f"torchinductor_{os.getuid()}")
    )
# Child processes do not import from the current folder, and some of them run modules of the tests.
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ROOT), str(STARTUP))))
# Containers often set this. Then each of the many processes that the tests start would compile all modules again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
os.environ["DCNR_KERNEL_CACHE"] = str(KERNEL_CACHE)
cache_in(KERNEL_CACHE)
fork_server.install()

if portable.UNDER_WINE:
    # Under Wine, the Proactor loop can miss a wake-up from another thread. A test has no timer that would end that sleep.
    _select = asyncio.IocpProactor.select
    asyncio.IocpProactor.select = lambda self, timeout=None: _select(self, 1 if timeout is None else min(timeout, 1))

# A shell lets its background jobs ignore Ctrl-C, and they pass that on. Tests that send it would wait for ever.
signal.signal(signal.SIGINT, signal.default_int_handler)

# As Hypothesis does by itself in CI, so that a newcomer's run is no different. `--hypothesis-profile default` draws new examples.
settings.register_profile(
    "dcnr", deadline=None, print_blob=True, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("dcnr")

# Making the parser takes most of the time of a short command, and the tests run hundreds of them in this process.
typer.main.get_command = typer.testing._get_command = cache(typer.main.get_command)


# Loading the tests makes millions of objects that stay: looking for garbage among them takes a third of the time.
gc.disable()


def pytest_ignore_collect(collection_path, config):
    """``-m portable`` does not import files without the marker, which may need torch or POSIX."""
    if portable.is_selected(config) and collection_path.match("test_*.py") and not portable.is_marked(collection_path):
        return True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session):
    """Each worker begins with another share of the files. In a fresh checkout, all would otherwise compile the same ones at the same time."""
    if (
        "PYTEST_XDIST_WORKER" in os.environ
        and session.config.args == ["tests"]
        and not portable.is_selected(session.config)
    ):
        number, count = int(os.environ["PYTEST_XDIST_WORKER"][2:]), int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
        root = session.config.rootpath
        files = sorted(root.glob("tests/**/test_*.py"))
        for file in files[len(files) * number // count : len(files) * (number + 1) // count]:
            with contextlib.suppress(Exception, pytest.skip.Exception):  # It is reported when the file is collected.
                importlib.import_module(".".join(file.relative_to(root).with_suffix("").parts))


def pytest_collection_finish():
    gc.freeze()
    gc.set_threshold(20_000)  # Tests go on to load libraries, whose objects stay too.
    gc.enable()


def pytest_configure(config):
    passes.pytest_configure(config)
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(durations.Recorder(ROOT, second_pass=config.option.remaining))


def pytest_terminal_summary(terminalreporter):
    """Counts the skipped tests by reason. ``-rs`` lists each."""
    skipped = terminalreporter.stats.get("skipped", ())
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ").partition("\n")[0] for report in skipped)
    if reasons:
        terminalreporter.section("skipped, by reason; `pytest -rs` lists each test")
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count:6}  {reason}")


def pytest_collection_modifyitems(items):
    """Trials that are not asked for are skipped, not deselected, so that the summary counts them."""
    trials = os.environ.get("TRIALS")
    durations.longest_first(items, durations.recorded(ROOT), trials=trials is not None)
    for item in items:
        if "_server" in item.fixturenames:  # Ceph starts slowly.
            item.add_marker(pytest.mark.trial)
        if item.get_closest_marker("trial") and (trials is None or (passes.is_long_trial(item) and trials != "all")):
            item.add_marker(pytest.mark.skip(reason="a trial, which `make trials` runs"))
        if (windows := item.get_closest_marker("windows")) and sys.platform != "win32":
            item.add_marker(pytest.mark.skip(**windows.kwargs))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Applies the marker ``plain_processes``, before any fixture starts a process."""
    if item.get_closest_marker("plain_processes"):
        os.environ[fork_server.PLAIN] = "1"
    else:
        os.environ.pop(fork_server.PLAIN, None)


@pytest.fixture(scope="session", autouse=True)
def _fork_servers():
    """All local networks of a test process are forked from the same servers, so each loads torch once."""
    with FORK_SERVERS.hold():
        yield


@pytest.fixture(scope="module", autouse=True)
def _same_environment():
    """Variables that commands and libraries have set end with the file, so that later ones use the same fork servers."""
    before = set(os.environ)
    yield
    for name in set(os.environ) - before:
        if not name.startswith("PYTEST_"):
            del os.environ[name]


@pytest.fixture(scope="session")
def default_encoder(tmp_path_factory, worker_id):
    """The file of the real default encoder. It is three times slower than the small one, which most tests should use."""
    from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER

    return _packed_encoder(DEFAULT_ENCODER, tmp_path_factory, worker_id)


@pytest.fixture(scope="session")
def small_encoder(tmp_path_factory, worker_id):
    """The file of the real encoder with 97 million parameters."""
    from dcnr.gateway.answers.search.encoder import SMALL_ENCODER

    return _packed_encoder(SMALL_ENCODER, tmp_path_factory, worker_id)


def _packed_encoder(name, tmp_path_factory, worker_id):
    """Returns the file of a real encoder, which all workers share, because packing it takes seconds."""
    from dcnr.compute.formats.encoder import pack_encoder
    from tests.gateway.answers.tiny_encoder import downloaded_folder

    own = tmp_path_factory.getbasetemp()
    file = (own if worker_id == "master" else own.parent) / name.rpartition("/")[2]
    if not file.exists():
        pack_encoder(downloaded_folder(name), own / "packing")
        os.replace(own / "packing", file)
    return file
