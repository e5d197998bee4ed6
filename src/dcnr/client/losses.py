"""The losses of a session, by step and as an array."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from numpy.typing import DTypeLike, NDArray


SHOWN: Final = 6
"""Most steps that the ``repr`` of :class:`Losses` prints."""


class Losses(dict[int, float]):
    """The training loss by step. ``pandas.Series(losses)`` has the steps as its index.

    ``numpy.asarray(losses)`` gives an array for matplotlib, with the loss of step n at index n - 1 and NaN for missing steps.
    """

    def __repr__(self) -> str:
        if len(self) <= SHOWN:
            return f"{type(self).__name__}({super().__repr__()})"
        steps = sorted(self)
        first, last = (
            ", ".join(f"{step}: {self[step]:.5g}" for step in part)
            for part in (steps[: SHOWN // 2], steps[-SHOWN // 2 :])
        )
        return f"{type(self).__name__}({{{first}, ..., {last}}}, {len(self)} steps)"

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:
        import numpy as np  # Only here, because every command loads this module.

        if copy is False:
            raise ValueError("losses can only be converted to an array by copying them")
        array = np.full(max(self, default=0), np.nan)
        for step, loss in self.items():
            array[step - 1] = loss
        return array if dtype is None else array.astype(dtype)

    @property
    def complete_to(self) -> int:
        """The step up to which the loss of every step is known, without a gap; 0 if that of step 1 is missing."""
        return next(step for step in count(1) if step not in self) - 1
