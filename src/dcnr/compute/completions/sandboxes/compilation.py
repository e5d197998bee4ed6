"""A sandbox process that compiles a grammar and its JSON schemas, because llguidance can compute for ever, fill the memory or crash.

``python -m dcnr.compute.completions.sandboxes.compilation MEMORY_BYTES``. Each line of the input is CPU_S and a JSON object with ``grammar``, and
``schemas`` by their fields in the request. A fork answers it with lines ``[field, path, reason]``: what is refused if it ends before the
next one. Then follows a line with ``ended`` and its exit code. Windows has no forks, so there the process itself may end instead.
"""

from __future__ import annotations

import json
import sys
from bisect import bisect_left
from collections.abc import Iterator
from functools import partial

from dcnr.base.platform import sandbox
from dcnr.compute.inference.constraints.matcher import compile_error, start_error
from dcnr.compute.inference.constraints.schemas import FORMATS, Path, Schema, json_rule, transform

_STACK_BYTES = 1 << 20
"""Less than the threads of a serving process have, so that a grammar that would overflow their stacks overflows this one."""
_ADVICE = {
    "coerce_one_of": "oneOf is only supported if its alternatives clearly exclude each other. Use anyOf",
    "Unknown format": "{}. Remove it, or use pattern, or one of " + ", ".join(FORMATS),
    "Unimplemented keys": "{}. These cannot be enforced: remove them. In pydantic, use list instead of set, and str as the key of a dict",
    "fuel exhausted": "it is too complex: simplify its patterns or bounds",
    "": "it cannot be compiled: {}",
}
"""The reasons for refusals, by a part of llguidance's error, which takes the place of the braces."""
Verdict = tuple[str, Path, str]
"""A field of the request, the path of a subschema in it, and why that is refused; '' = it is not."""


def verdicts(grammar: str, schemas: dict[str, Schema], cpu_s: float) -> Iterator[Verdict]:
    """Yields the verdict that holds if the next step never returns, and at the end the final one."""
    too_complex = f"it is too complex: compiling it exceeds {cpu_s:g} s of CPU time, or the memory for it"
    for field, schema in schemas.items():
        yield field, (), too_complex
        if error := _error(schema):
            reason = next(text for part, text in _ADVICE.items() if part in error).format(error)
            yield field, (), reason
            yield field, _culprit(schema, error), reason
            return
    yield "", (), too_complex
    yield "", (), compile_error(grammar)


def _error(schema: Schema) -> str:
    return start_error(f"start: {json_rule(schema)}")


def _culprit(schema: Schema, error: str) -> Path:
    """Finds the place of an error, which llguidance does not name: the first subschema with which, and all before it, the error occurs."""
    paths: list[Path] = []

    def listed(inner: Schema, path: Path) -> Schema:
        paths.append(path)
        return inner

    def fails(last: int) -> bool:
        kept = set(paths[: last + 1])
        return _error(transform(schema, lambda inner, path: inner if path in kept else {})) == error

    transform(schema, listed)
    return paths[bisect_left(range(len(paths) - 1), True, key=fails)]


def _answer(line: bytes) -> None:
    seconds, _, text = line.partition(b" ")
    request, cpu_s = json.loads(text), float(seconds)
    with sandbox.cpu_time_limit(cpu_s, system_time=True):
        for verdict in verdicts(request["grammar"], request["schemas"], cpu_s):
            _write(json.dumps(verdict))


def _write(line: str) -> None:
    sys.stdout.buffer.write(f"{line}\n".encode())
    sys.stdout.buffer.flush()


def main(memory_bytes: int) -> None:
    sandbox.limit_memory(memory_bytes)
    for line in sys.stdin.buffer:
        _write(f"\nended {sandbox.run_isolated(partial(_answer, line), _STACK_BYTES)}")


if __name__ == "__main__":
    main(int(sys.argv[1]))
