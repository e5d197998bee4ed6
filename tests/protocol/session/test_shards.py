import pytest

from dcnr.model.analysis import analyse
from dcnr.protocol.session.shards import shard_count, sum_bytes, trained_values, update_bytes
from tests.numerics.networks import gpt


@pytest.mark.parametrize(("values", "count"), [(0, 1), (1, 1), (100, 1), (101, 2), (3200, 32), (10**12, 32)])
def test_there_is_at_least_one_slice_and_at_most_32(values, count):
    assert shard_count(values, 100) == count


def test_all_parameters_of_a_model_without_frozen_nodes_are_trained():
    network = analyse(gpt())
    assert trained_values(network) == network.parameter_count


def test_sizes_grow_with_microbatches_and_bits():
    values = 10**6
    assert sum_bytes(values, 8, 1) < sum_bytes(values, 8, 8) < values < sum_bytes(values, 16, 8) < 2 * values
    assert update_bytes(values, 8) < values < update_bytes(values, 16)
