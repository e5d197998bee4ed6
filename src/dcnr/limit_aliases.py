"""Keeps the former names of limits working, because programs can pass their own :class:`~dcnr.config.Limits` to a client."""

from __future__ import annotations

from functools import wraps
from typing import Any

_PAIRS = """
adder_group=reducer_fan_in answer_alive_s=response_keepalive_s answer_audits=max_response_audits
answer_finish_s=response_finish_s answer_logprobs=max_logprobs answer_silence_s=response_silence_s answer_step_s=engine_step_s
answer_stops=max_stop_tokens answer_thread_parameters=parameters_per_serving_thread answer_tokens=default_max_tokens
answers_at_once=max_num_seqs answers_open=max_open_requests guard_distrust_s=replica_holder_distrust_s
line_change_factor=connection_change_factor line_queue_s=connection_queue_s line_waited_chunks=connection_waited_chunks
line_waited_s=connection_waited_s line_window_least_bytes=connection_window_least_bytes
line_window_most_bytes=connection_window_most_bytes mark_cost_factor=peer_snapshot_cost_factor mark_cost_s=peer_snapshot_cost_s
mark_least_s=peer_snapshot_least_s mark_patience_s=peer_snapshot_patience_s mark_retry_s=peer_snapshot_retry_s
mark_urgent_factor=peer_snapshot_urgent_factor page_events=dashboard_events page_interval_s=dashboard_interval_s
page_points=dashboard_points page_same_event_s=dashboard_same_event_s page_sessions=dashboard_sessions page_viewers=dashboard_viewers
part_bytes=stage_frame_bytes part_silence_s=stage_silence_s prompt_rows=prefill_token_budget
prompt_rows_beside=mixed_prefill_token_budget prompt_step_s=prefill_step_s serving_look_s=serving_poll_s
serving_files_bytes=weight_cache_bytes
shelf_uploads=snapshot_store_uploads slice_values=shard_values strangers_burst=non_member_calls_burst
strangers_per_s=non_member_calls_per_s whole_number=integer_most
"""
ALIASES = dict(pair.split("=") for pair in _PAIRS.split())
"""Former name of a limit, to its current name."""


def with_aliases[T](kind: type[T]) -> type[T]:
    """Class decorator that makes each of :data:`ALIASES` an attribute, and a keyword of the constructor and ``dataclasses.replace``."""
    cls: Any = kind
    initialize = cls.__init__

    @wraps(initialize)
    def with_former_keywords(self: T, **values: Any) -> None:
        former = {ALIASES[name]: values.pop(name) for name in values.keys() & ALIASES}
        initialize(self, **values | former)

    cls.__init__ = with_former_keywords
    for name, current in ALIASES.items():
        setattr(cls, name, vars(cls)[current])  # The descriptor of the slot.
    return kind
