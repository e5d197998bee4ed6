"""Caches the byte code of the methods of dataclasses for all processes of the tests, which have this folder on their ``PYTHONPATH``.

Python compiles these methods again in every process, which is a third of the start of a serving process or a command. Each module has a
file that maps source texts to their code, so no entry is ever stale. It also starts the stand-in for the file rules of Windows.
"""

import atexit
import contextlib
import dataclasses
import functools
import gc
import marshal  # noqa: TID251 - It is the format of byte code.
import os
import sys

FOLDER = os.path.join(os.path.dirname(__file__), "__pycache__", sys.implementation.cache_tag)


@functools.lru_cache(maxsize=4)
def entries(path):
    with contextlib.suppress(OSError, EOFError, ValueError), open(path, "rb") as file:
        return marshal.loads(file.read())
    return {}


def execute(source, module_globals, namespace):
    known = entries(path := f"{FOLDER}/{module_globals.get('__name__')}.methods")
    if source not in known:
        known[source] = compile(source, "<string>", "exec")
        with contextlib.suppress(OSError):
            os.makedirs(FOLDER, exist_ok=True)
            with open(own := f"{path}.{os.getpid()}", "wb") as file:
                marshal.dump(known, file)
            os.replace(own, path)
    exec(known[source], module_globals, namespace)


dataclasses.exec = execute
atexit.register(gc.freeze)  # Collecting the objects of all modules takes up to a fifth of a short process's time.

if root := os.environ.get("WINDOWS_FILE_RULES"):
    from tests.base.platform.windows_rules import enforced

    RULES = enforced(root)
    RULES.__enter__()
