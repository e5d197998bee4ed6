"""How long the CPU keeps the memory that holds only one copy of the weights."""

from dcnr.compute.llama_cpp.turns import CpuTurn

MINUTE_S = 60.0


def minutes(turn, began_at=0.0):
    return next(count for count in range(100) if not turn.lasts(began_at + count * MINUTE_S + 1, MINUTE_S))


def test_the_turn_doubles_while_only_exact_requests_arrive_and_a_question_shortens_it_at_once():
    turn, lengths = CpuTurn(), []
    assert minutes(turn) == 0
    for _ in range(7):
        turn.extend(0.0, "a ballot")
        turn.count_interruption()
        lengths.append(minutes(turn))
    assert lengths == [1, 2, 4, 8, 16, 32, 32]
    turn.shorten()
    assert minutes(turn) == 1
    turn.extend(30.0, "a ballot")
    assert minutes(turn, 30.0) == 1


def test_overlapping_responses_delay_the_gpu_by_one_more_minute():
    turn = CpuTurn()
    assert [turn.may_drain(now, MINUTE_S) for now in (100.0, 159.0, 160.0)] == [True, True, False]
    turn.begin()
    assert turn.may_drain(500.0, MINUTE_S)
