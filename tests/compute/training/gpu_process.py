"""The process of the emulated GPU, which repeats its self-test only for another set of faults, because that takes seconds."""

import gc

from dcnr.pnode.process import gpu
from dcnr.pnode.workers.gpu import emulated, self_test
from dcnr.runtime.local.devices import FAULTS


def once_per_faults(measure):
    results = {}

    def cached(device):
        active = frozenset(fault for fault in FAULTS if fault in emulated._faults)
        if active not in results:
            results[active] = measure(device)
        return results[active]

    return cached


if __name__ == "__main__":
    gc.freeze()
    self_test.self_test, self_test.gflops = once_per_faults(self_test.self_test), once_per_faults(self_test.gflops)
    gpu.main()
