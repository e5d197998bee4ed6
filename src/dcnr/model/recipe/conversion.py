"""Conversion of numpy arrays between the dtypes of datasets and inputs, without a loss that users do not expect."""

from __future__ import annotations

from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import COLUMN_DTYPES

ROUNDING_REMEDY = "use a larger unit, such as thousands, or accept the rounding with astype()"
"""Advice in the error for an array whose integers a float dtype would round."""


def standard(where: str, values: NDArray[Any]) -> NDArray[np.generic]:
    """Normalize the dtype: integers and booleans to int64, float16 to float32, and native byte order. float32 and float64 stay. Raises
    :class:`InvalidData` for all other dtypes."""
    if values.dtype == np.uint64 and values.size and int(values.max()) > np.iinfo(np.int64).max:
        raise InvalidData(f"{where} has numbers beyond int64")
    if values.dtype.kind in "iub":
        return values.astype(np.int64, copy=False)
    if values.dtype == np.float16:
        return values.astype(np.float32)
    if values.dtype.name not in COLUMN_DTYPES:
        raise InvalidData(f"{where}: found dtype {values.dtype}, expected integers, bool, float16, float32 or float64")
    return values.astype(values.dtype.newbyteorder("="), copy=False)


def converted(where: str, values: NDArray[np.generic], dtype: np.dtype[Any]) -> NDArray[np.generic]:
    """Cast a column to ``dtype``. Floats may be rounded; a cast between integers and floats must be exact."""
    given: Any = values
    with np.errstate(all="ignore"):
        made = given.astype(dtype, copy=False)
        match given.dtype.kind, dtype.kind:
            case "f", "f":
                kept = np.isfinite(made) == np.isfinite(given)
            case "f", _:
                kept = (given == np.trunc(given)) & (np.abs(given) < 2.0**63)
            case _, "f":
                # Up to this limit the dtype has every integer.
                most = 2 ** (np.finfo(dtype).nmant + 1)
                kept = (given >= -most) & (given <= most)
            case _:
                kept = given <= np.iinfo(dtype).max
    if not kept.all():
        raise InvalidData(f"{where}: {given[~kept].flat[0]} cannot be converted to {dtype}")
    return cast(NDArray[np.generic], made)


def changed(values: NDArray[Any], dtype: str) -> NDArray[np.bool_]:
    """Returns a mask of the values in an int64 array that the float ``dtype`` does not represent exactly."""
    made = values.astype(dtype)
    # Rounding may give 2**63, which int64 does not have.
    inside = (made >= -(2.0**63)) & (made < 2.0**63)
    lost: NDArray[np.bool_] = ~inside | (np.where(inside, made, 0).astype(np.int64) != values)
    return lost


def exactly(
    where: str, values: NDArray[Any], dtype: np.dtype[Any], remedy: str, *, rounds: bool = True
) -> NDArray[Any]:
    """Cast to ``dtype`` so that no integer changes, or raise :class:`InvalidData` with ``remedy``. A cast of floats to integers must be
    exact too. Floats are rounded to another precision; without ``rounds``, those with an integer value must not change."""
    if dtype.kind != "f":
        return converted(where, values, dtype)
    if values.dtype.kind != "f":
        made, lost = values.astype(dtype), changed(values, dtype.name)
    else:
        made = converted(where, values, dtype)
        lost = (made != values) & (values == np.trunc(values)) & (not rounds)
    if lost.any():
        raise InvalidData(f"{where}: found {int(values[lost][0])}, which {dtype} would round: {remedy}")
    return made
