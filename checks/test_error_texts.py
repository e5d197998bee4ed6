"""No branch reads the text of one of our errors: it reads ``reason_code``, which is set where the failure arises.

The check sees only single lines, and knows the text of an error by the name that it has there.
"""

import re

import pytest

from checks.files import at, package_files, report
from tests.sources import SRC

NAMES = re.compile("error|reason|failure|problem")
"""A fast search, which spares most lines the slow one."""
TEXT = r"(?:str\(\w*(?:error|failure)\w*\)|[\w.]*(?:reason|failure|problem|error\.message)\b)"
BRANCH = re.compile(
    rf"{TEXT}\)?(?:\.lower\(\))?\.(?:startswith|endswith|startsWith|endsWith|includes|match)\("
    rf'|(?:"|\b[A-Z_]{{2,}}) (?:not )?in {TEXT}(?![.\[](?!lower))'
    rf'|{TEXT} [=!]==? f?"[^"]* '
    rf"|\.(?:search|match|fullmatch|test)\((?:.*, )?{TEXT}\)"
)
EXCEPTIONS = {
    # The errors of other libraries, and of chat templates.
    "cli/doctor/device.py": ("no kernel image", "out of memory"),
    "cli/layers.py": ("(at line",),
    "compute/datasets/chat/examples.py": ('"system"',),
    "compute/datasets/remote/buckets.py": ("status code: 400",),
    "compute/datasets/tables/numpy_files.py": ("pickle",),
    "runtime/transport/grpc/group.py": ("CERTIFICATE_VERIFY_FAILED",),
    "runtime/transport/grpc/status.py": ("No route to host",),
    "runtime/transport/grpc/transport.py": ("OTHER_CERTIFICATE",),
    "pnode/workers/gpu/offload.py": ("out of memory",),
    # An explanation of a placement, and the order of a list of messages.
    "client/description.py": ("it updates the model",),
    "model/io/yaml_file.py": ("MORE",),
    # Assertions about what users are told.
    "devtools/sim/client.py": ("unknown session",),
}
"""The words that a file may look for."""


def test_no_branch_reads_the_text_of_an_error() -> None:
    package, violations = SRC / "dcnr", []
    for path in (*package_files(), *package.glob("gateway/static/*.js")):
        allowed = EXCEPTIONS.get(path.relative_to(package).as_posix(), ())
        for number, line in enumerate(path.read_text().splitlines(), 1):
            suspect = NAMES.search(line) and BRANCH.search(line)
            if suspect and not any(words in line for words in allowed):
                violations.append(f"{at(path, number)}: found a branch on an error's text, expected `reason_code`")
    report(violations)


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("if NOT_SERVING not in str(error):", True),
        ('if "is full" in str(error).lower():', True),
        ('if "is full" in answer.reason:', True),
        ("if event.reason.startswith(HUNG):", True),
        ("if (failure := report.failure).endswith(NO_DEVICE):", True),
        ('if str(error) == "it is full":', True),
        ('if re.search("full", str(error)):', True),
        ('if (error.message.includes("full")) retry();', True),
        ('if error.reason_code == "not_serving":', False),
        ('if (error.reason === "broken_stream") retry();', False),
        ("if PORTABLE in problem.features:", False),
    ],
)
def test_the_check_knows_a_branch_on_a_text(line: str, found: bool) -> None:
    assert bool(BRANCH.search(line)) == found
