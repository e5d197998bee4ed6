"""``dcnr doctor --numeric``: the results of each portable kernel on this machine, for a comparison with other machines.

As the main module it is the computing process, because settings must be made before numpy and torch are imported.
"""

from __future__ import annotations

import json
import platform
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from dcnr.compute.training.environment import prepare, variables
from dcnr.errors import UsageError
from dcnr.runtime.process.child import json_lines
from dcnr.runtime.process.compute_child import started

_CPU_KEYS = ("vendor_id", "cpu family", "model", "model name")


def measure() -> dict[str, Any]:
    """Returns this machine's CPU, its portable numeric class, and a sha256 of each kernel's result. Raises :class:`ComputeError`."""
    with started("the portable kernels", __name__, (), 1, True, variables(1, portable=True)) as lines:
        (result,) = lines
    return dict(result)


def read(file: Path) -> dict[str, Any]:
    """Read the result of :func:`measure` from another machine. Raises :class:`UsageError`."""
    try:
        saved: Any = json.loads(file.read_bytes())
    except OSError as error:
        raise UsageError(f"--against {file}: cannot be read: {error.strerror}") from error
    except ValueError:
        saved = None
    match saved:
        case {"cpu": dict(), "numeric_class": str(), "class_facts": list(), "kernels": dict()}:
            return dict(saved)
        case _:
            raise UsageError(f"--against {file}: expected the output of `dcnr doctor --numeric`")


def compare(here: dict[str, Any], there: dict[str, Any]) -> dict[str, Any]:
    """Compares two results of :func:`measure`: lists the kernels that differ or are in only one, and the class facts that differ."""
    names = sorted(here["kernels"].keys() | there["kernels"].keys())
    facts = sorted(set(here["class_facts"]) ^ set(there["class_facts"]))
    return {
        "equal": here["numeric_class"] == there["numeric_class"],
        "differ": [name for name in names if here["kernels"].get(name) != there["kernels"].get(name)],
        "facts": [fact for fact in facts if not fact.startswith("kernels=")],
    }


def cpu() -> dict[str, str]:
    """Returns facts about the CPU: its architecture and, where Linux reports them, vendor, family, model and vector instructions."""
    facts = {"architecture": platform.machine()}
    information = Path("/proc/cpuinfo")
    lines = information.read_text(encoding="utf-8").partition("\n\n")[0].splitlines() if information.exists() else []
    values = {key.strip(): value.strip() for key, _, value in (line.partition(":") for line in lines)}
    facts |= {key: values[key] for key in _CPU_KEYS if key in values}
    if "flags" in values:
        flags = values["flags"].split()
        facts["instructions"] = " ".join(name for name in ("avx2", "fma", "avx512f") if name in flags)
    return facts


@json_lines
def main() -> Iterator[dict[str, Any]]:
    prepare(1, portable=True)
    from dcnr.compute.training import numeric_class

    name, facts, _ = numeric_class.measure(1, portable=True)
    yield {"cpu": cpu(), "numeric_class": name, "class_facts": facts, "kernels": numeric_class.kernels()}


if __name__ == "__main__":
    main()
