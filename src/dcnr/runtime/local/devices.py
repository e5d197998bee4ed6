"""The values of ``--device``, with the faults that the emulated device can imitate. Importing this module loads no torch."""

import re
from typing import Final

from dcnr.errors import UsageError

FAULTS: Final = {
    "order": "sums matrix multiplications in another order, which is no fault",
    "tf32": "rounds the inputs of matrix multiplications to 10 bits",
    "strided": "loses writes to strided tensors",
    "wrong": "makes the results of matrix multiplications 5 % too large",
    "nan": "returns NaN from matrix multiplications",
    "memory": "is out of memory",
    "error": "raises an error",
    "hang": "never returns",
    "crash": "ends its process",
    "slow": "is slower than the CPU",
}

_DEVICE = re.compile(
    r"auto|cpu|mps|(cuda|vulkan)(:\d{1,3})?|emulated(:[a-z][a-z0-9]*(@\d{1,9})?(,[a-z][a-z0-9]*(@\d{1,9})?)*)?"
)


def check_device(device: str) -> str:
    """Returns the value of ``--device`` in lower case. Raises :class:`UsageError` if it is unknown."""
    if not _DEVICE.fullmatch(name := str(device).strip().lower()):
        raise UsageError(f"device must be auto, cpu, cuda:N, mps or vulkan:N, found {device!r}", argument="device")
    for fault in re.findall(r"[:,]([a-z]\w*)", name):
        if fault not in FAULTS:
            raise UsageError(
                f"device {name}: expected the faults {', '.join(FAULTS)}, found {fault!r}", argument="device"
            )
    return name
