"""The faults that the emulated device can imitate, each with what the device then does. Importing this module loads no torch."""

from typing import Final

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
