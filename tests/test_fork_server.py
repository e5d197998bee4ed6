"""The tests' fork server has loaded all that it should. It ignores errors in that, after which the tests would only be slower."""

import json
import os
import sys

import pytest

from dcnr.base.platform import children
from dcnr.base.platform.forks import can_fork
from dcnr.runtime.local.forks import FORK_SERVERS, PNODE


def main():
    # The hub's library reads its variables at import, so it would ignore those of each child.
    sys.stdout.write(json.dumps([children.start.__name__, "huggingface_hub.constants" in sys.modules]))


@pytest.mark.trial
@pytest.mark.skipif(not can_fork(), reason="this system has no fork servers")
def test_a_forked_process_forks_its_workers_and_has_not_read_the_variables_of_the_hub():
    with FORK_SERVERS.running(__name__, [], os.environ, PNODE) as (process, errors):
        assert json.load(process.stdout) == ["start_worker", False], errors()
