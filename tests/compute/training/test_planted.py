"""Bugs in the arithmetic of contributors, which the simulator does not have. The test that is named with each must find it."""

import inspect
import sys
import textwrap

import pytest

from dcnr.compute.training.quantization import QuantizedGradients
from dcnr.compute.training.state import VNodeState
from tests.numerics.networks import mlp, mlp_rows
from tests.pnode.workers import test_contributing as tests

pytestmark = pytest.mark.trial


def grouping():
    tests.test_every_grouping_gives_the_bits_of_one_process(mlp(), mlp_rows(), tests.RECIPE)


PLANTED = {
    "widths are missing from a state": (
        VNodeState.state_object,
        "StateObject(self._tensors)",
        "StateObject({key: each * (not key.endswith('.width')) for key, each in self._tensors.items()})",
        lambda: tests.test_a_state_continues(tests.RECIPE),
    ),
    "a width is taken from the running step": (
        QuantizedGradients._add,
        "self.numbers[name] = np.zeros(values.shape, np.int32)",
        "self.numbers[name] = np.zeros(values.shape, np.int32); self.scales[name][:] = abs(values).max() / 127",
        grouping,
    ),
    "NaN in one microbatch is cast to a whole number": (
        QuantizedGradients._add,
        "not self._arithmetic.is_finite(values[rows])",
        "False",
        tests.test_one_microbatch_that_is_not_finite_ends_the_session_here,
    ),
    "an update changes the weights that the next step is reading": (
        VNodeState._changing,
        "self._tensors[newest] = _copy(self._tensors[key], self._arithmetic)",
        "self._tensors[key] = _copy(self._tensors[key], self._arithmetic)",
        lambda: tests.test_with_a_delay_microbatches_of_the_next_step_go_on_during_an_update(pytest.MonkeyPatch()),
    ),
}


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_found(name, monkeypatch):
    method, old, new, test = PLANTED[name]
    source, module = textwrap.dedent(inspect.getsource(method)), vars(sys.modules[method.__module__])
    assert source.count(old) == 1
    made = {}
    exec(source.replace(old, new), module, made)
    monkeypatch.setattr(module[method.__qualname__.partition(".")[0]], method.__name__, made[method.__name__])
    with pytest.raises(AssertionError):
        test()
