"""A mixture of experts that fits on no machine is served and fine-tuned by PNodes in network namespaces.

``POOL_GGUF`` names a file, such as that of ``python -m tests.random_gguf moe-8b-a1b FILE``. Without it, the model is tiny, so that its
PNodes have too little memory for a split in two, but more than half of the file. ``pytest -s`` shows the figures.
"""

import bisect
import json
import os
import shutil
import signal
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median

import psutil
import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.base.sizes import size
from dcnr.cli.planning.inputs import PlannedData, PlannedModel
from dcnr.cli.planning.suggestions import serving_forecast
from dcnr.cli.planning.training import plan_training
from dcnr.client.train_options import TrainOptions
from dcnr.errors import NoCapacity
from dcnr.model.analysis import analyse
from dcnr.model.recipe.defaults import DataSize
from dcnr.protocol.session.release import WEIGHTS
from tests.cli.test_suggest import pnodes as candidates
from tests.e2e import pool_client as client
from tests.e2e.machines import Machine
from tests.e2e.namespaces import Internet, require_namespaces
from tests.random_gguf import SMALL_MOE, write_random
from tests.sources import ROOT
from tests.waiting import until

pytestmark = [
    pytest.mark.plain_processes,
    pytest.mark.trial,
    pytest.mark.timeout(1800 if "POOL_GGUF" in os.environ else 300),
]

GIVEN = os.environ.get("POOL_GGUF")
THREADS, PORT, STAGES = 2 if GIVEN else 1, 50050, 3
ROUNDS = {0.0005: 5, 0.001: 5, 0.02: 3} if GIVEN else {0.001: 1, 0.02: 1}
"""Number of answers of each network, by the one-way delay between machines in seconds."""
TOKENS = 48
BESIDE_SERVING, BESIDE_TRAINING = LIMITS.pnode_overhead_bytes, 550 << 20
"""Memory that ``--memory`` does not count: the PNode's own process, and in training also the one that runs the kernels of its stage."""
CUDA_BYTES = 310 << 20
"""What importing torch's build with CUDA takes more than that for CPUs, which the installer chooses."""
BEGUN = time.monotonic()


def resident_bytes(process):
    """The resident memory of a process, as with torch's build for CPUs."""
    has_cuda = b"libtorch_cuda" in Path(f"/proc/{process.pid}/maps").read_bytes()
    return process.memory_info().rss - (CUDA_BYTES if has_cuda else 0)


def report(text):
    print(f"after {time.monotonic() - BEGUN:3.0f} s: {text}", flush=True)  # noqa: T201


class Community:
    """An orchestrator that has the model, and trusted PNodes, each on a host of its own. ``like``: one whose weights need no upload."""

    def __init__(self, internet, stack, folder, file, like):
        self._internet, self._stack, self._folder = internet, stack, folder
        self.home = self._machine("orchestrator")
        self.store = folder / "store"
        self.home.start(f"dcnr orchestrator --listen 0.0.0.0:{PORT} --store {self.store}").shows("listens on")
        self._invite = json.loads(self.home.run("dcnr invite --trusted --uses 100 --json").output)["invite"]
        if like is not None:
            shutil.copytree(like.store / WEIGHTS, self.store / WEIGHTS, copy_function=os.link)
        self.home.call(client.add_model, str(file))
        self.objects = {path.name: path for path in (self.store / WEIGHTS).iterdir()}
        self.pnodes, self._started = [], 0

    def _machine(self, name):
        machine = Machine(self._internet.host(f"{self._folder.name}-{name}"), self._folder / name)
        self._stack.callback(machine.close)
        return machine

    def add(self, count, memory_bytes, options=""):
        for _ in range(count):
            self._started += 1
            machine = self._machine(f"pnode{self._started}")
            program = "dcnr" if THREADS == 1 else "exec python -m dcnr.cli.main"  # Only with one can it be forked.
            line = f"{program} pnode --bootstrap {self._invite} --listen 0.0.0.0:50051 --threads {THREADS} --memory {memory_bytes}"
            self.pnodes.append(PNode(machine, machine.start(f"{line} {options}")))
        until(lambda: all(map(PNode.runs, self.pnodes)) and self.home.call(client.count_pnodes) == len(self.pnodes))

    def remove(self, pnode):
        self.pnodes.remove(pnode)
        for process in pnode.processes():
            with suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGKILL)
        pnode.command.process.wait()
        shutil.rmtree(pnode.machine.state, ignore_errors=True)


class PNode:
    def __init__(self, machine, command, measured=True):
        self.machine, self.command, self.measured, self.peak_bytes = machine, command, measured, 0

    def runs(self):
        assert self.command.process.poll() is None, self.command.screen
        return True

    def processes(self):
        with suppress(psutil.NoSuchProcess):
            own = psutil.Process(self.command.process.pid)
            return [own, *own.children(recursive=True)]
        return []

    def weights(self):
        """Returns the files of the weights that it has downloaded, by name."""
        return {path.name: path for path in self.machine.state.glob("dcnr/pnode/serving/*.safetensors")}

    def sample_memory(self):
        """Records the resident memory of all its processes. Libraries count in full for each of them, as on a machine of its own."""
        with suppress(psutil.NoSuchProcess, FileNotFoundError, ProcessLookupError):
            self.peak_bytes = max(self.peak_bytes, sum(map(resident_bytes, self.processes())))


def link(files, originals):
    """Replaces copies of content-addressed files by hard links, because all machines share one disk."""
    for name, path in files.items():
        with suppress(FileNotFoundError):
            if name in originals and not path.samefile(originals[name]):
                (spare := path.with_suffix(".link")).hardlink_to(originals[name])
                spare.replace(path)


@contextmanager
def watching(community):
    """Samples the memory of the PNodes during the block, and removes them at its end."""
    ended = threading.Event()

    def watch():
        while not ended.wait(0.5):
            for pnode in list(community.pnodes):
                if pnode.measured:
                    pnode.sample_memory()
                link(pnode.weights(), community.objects)

    (thread := threading.Thread(target=watch)).start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
        for pnode in list(community.pnodes):
            community.remove(pnode)


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    if GIVEN:
        return Path(GIVEN).absolute()
    write_random(
        made := tmp_path_factory.mktemp("model") / "small.gguf",
        SMALL_MOE | {"num_experts": 64},
    )
    return made


@pytest.fixture(scope="module")
def model(file):
    return analyse(dcnr.pretrained(file).definition)


@pytest.fixture(scope="module")
def internet():
    require_namespaces()
    with pytest.MonkeyPatch.context() as patch, Internet() as made:
        patch.chdir(ROOT)  # From there, the processes import this package.
        yield made


@pytest.fixture(scope="module")
def founded(internet, file, tmp_path_factory):
    """Returns a function that founds a community."""
    with ExitStack() as stack:

        def found(name, like=None):
            folder = tmp_path_factory.mktemp(name, numbered=False)
            stack.callback(shutil.rmtree, folder / "store", ignore_errors=True)
            return Community(internet, stack, folder, file, like)

        yield found


@pytest.fixture(scope="module")
def pool(founded, file):
    community = founded("pool")
    report(f"imported {size(file.stat().st_size)}")
    return community


def memory_for(fits, file, beside_bytes):
    """Returns a value of ``--memory`` with which ``fits(PNodes)`` holds for three of them, but not for two. For a given file, it is half
    of that together with ``beside_bytes``."""
    if GIVEN:
        return file.stat().st_size // 2 - beside_bytes
    sizes = range(0, 1 << 30, 1 << 19)
    three, two = (bisect.bisect(sizes, False, key=lambda one, n=n: fits(candidates(*[one] * n))) for n in (3, 2))
    return sizes[(three + two) // 2]


def check_memory(pnodes, memory_bytes, beside_bytes):
    report(f"--memory {size(memory_bytes)}, resident peaks: {', '.join(size(one.peak_bytes) for one in pnodes)}")
    assert all(0 < one.peak_bytes < memory_bytes + beside_bytes for one in pnodes)


def check_downloads(pool, pnodes):
    """Each object of weights has gone to one PNode, and nothing else of any size has."""
    held = [pnode.weights().keys() for pnode in pnodes]
    assert set().union(*held) == pool.objects.keys()
    sizes = [sum(pool.objects[name].stat().st_size for name in names) for names in held]
    whole = sum(path.stat().st_size for path in pool.objects.values())
    received = [pnode.machine.host.received_bytes() for pnode in pnodes]
    report(f"of {size(whole)}, the PNodes have received {', '.join(map(size, received))}")
    assert sum(sizes) < 1.001 * whole, "only norms are equal"
    assert all(
        own <= got < 1.05 * own + (5 << 20) and own < whole / 2 for own, got in zip(sizes, received, strict=True)
    )


@pytest.fixture(scope="module")
def serving_bytes(model, file):
    """The ``--memory`` of each of the three PNodes that serve the model."""
    return memory_for(lambda pnodes: serving_forecast(model, pnodes)["placement"] is not None, file, BESIDE_SERVING)


def test_three_pnodes_serve_within_their_memory_and_download_only_their_stages(pool, serving_bytes):
    with watching(pool):
        pool.add(STAGES, serving_bytes)
        everybody = list(pool.pnodes)
        assert pool.home.call(client.answer, TOKENS, 0)["pnodes"] == STAGES
        check_downloads(pool, everybody)
        for pnode in everybody:
            pnode.sample_memory()
    check_memory(everybody, serving_bytes, BESIDE_SERVING)


@pytest.fixture(scope="module")
def large(founded, pool):
    return founded("large", like=pool)


@contextmanager
def both_serving(pool, large, serving_bytes, file):
    """Three PNodes of ``pool`` and one of ``large`` have loaded the model during the block."""
    with watching(pool), watching(large):
        large.add(1, 2 * file.stat().st_size + (1 << 30), f"--store {large.store}")
        pool.add(STAGES, serving_bytes)
        report("the PNodes have joined")
        assert pool.home.call(client.answer, 2, 0)["pnodes"] == STAGES
        report("three PNodes have loaded the model")
        check_downloads(pool, pool.pnodes)
        assert large.home.call(client.answer, 2, 0)["pnodes"] == 1
        report("one PNode has loaded the model")
        yield


@pytest.mark.trial(long=True)
def test_three_pnodes_answer_like_a_large_one(internet, pool, large, serving_bytes, file):
    with both_serving(pool, large, serving_bytes, file):
        everybody = list(pool.pnodes)
        for delay_s, rounds in ROUNDS.items():
            with internet.delayed(delay_s):
                round_trip_s = pool.pnodes[0].machine.call(client.round_trip_s, pool.pnodes[1].machine.host.ipv4, 50051)
                assert round_trip_s >= 2 * delay_s
                pairs = [
                    [one.home.call(client.answer, TOKENS, seed) for one in (pool, large)] for seed in range(rounds)
                ]
            assert all(split["tokens"] == whole["tokens"] for split, whole in pairs)
            speeds = [[answer["tokens_per_s"] for answer in pair] for pair in pairs]
            report(
                f"{1000 * delay_s:g} ms one way (round trip {1000 * round_trip_s:.1f} ms): three PNodes answer at "
                f"{median(split / whole for split, whole in speeds):.2f} of the speed of one; tokens/s: "
                + ", ".join(f"{split:.1f} and {whole:.1f}" for split, whole in speeds)
            )
    check_memory(everybody, serving_bytes, BESIDE_SERVING)


@pytest.mark.trial(long=True)
def test_a_fourth_pnode_replaces_one_of_three(pool, large, serving_bytes, file):
    with both_serving(pool, large, serving_bytes, file):
        everybody = list(pool.pnodes)
        for seed, lost in enumerate(everybody[: 1 if GIVEN else STAGES]):  # With the tiny model, each stage in turn.
            pool.add(1, serving_bytes)
            *_, spare = pool.pnodes
            everybody.append(spare)
            stages = {pnode: pnode.weights().keys() for pnode in pool.pnodes}
            found = pool.home.call(client.answer_with_a_loss, lost.command.process.pid, 16, seed)
            report(f"an answer has paused for {found['pause_s']:.0f} s after the loss of a PNode")
            pool.remove(lost)
            stages[spare] = stages.pop(lost)
            assert {pnode: pnode.weights().keys() for pnode in pool.pnodes} == stages
            assert found["tokens"] == large.home.call(client.answer, len(found["tokens"]), seed)["tokens"]
    check_memory(everybody, serving_bytes, BESIDE_SERVING)


def test_three_pnodes_take_lora_steps(pool, model, file):
    def fits(pnodes):
        data = PlannedData(size=DataSize(train=2, validation=0, mean_tokens=64, chat=False))
        options = TrainOptions("", "", **client.LORA | {"lora": dcnr.LoRA(base_precision="int8")})
        try:
            return bool(plan_training(PlannedModel(written=model), data, options, pnodes))
        except NoCapacity:
            return False

    memory_bytes = memory_for(fits, file, BESIDE_TRAINING)
    with watching(pool):
        pool.add(STAGES, memory_bytes)
        trained, everybody = pool.home.call(client.train), list(pool.pnodes)
        report(
            f"LoRA in {len(trained['stages'])} stages: losses {', '.join(f'{one:.3f}' for one in trained['losses'])}"
        )
        assert len(trained["stages"]) == STAGES
        assert trained["losses"][-1] < trained["losses"][0]
        check_downloads(pool, everybody)
    check_memory(everybody, memory_bytes, BESIDE_TRAINING)
