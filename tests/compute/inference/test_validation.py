"""What cannot be answered is refused with one sentence."""

from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.validation import check
from dcnr.errors import UsageError
from dcnr.protocol.messages import Ask, Sampling

ASK = Ask(serving="s", token="t", prompt=(1, 2, 3), given=1, max_tokens=6, sampling=Sampling())


def test_the_given_tokens_count_once():
    check(ASK, 8, 4, LIMITS)
    with pytest.raises(UsageError, match="may have 7 tokens together, found 8"):
        check(ASK, 7, 4, LIMITS)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"prompt": ()}, "the prompt is empty"),
        ({"prompt": (1, 4, 2)}, "outside the model's vocabulary of 4"),
        ({"prompt": (1, -1, 2)}, "outside the model's vocabulary of 4"),
        ({"given": 3}, "given tokens must be the end of the prompt"),
        ({"max_tokens": 0}, "at least the 1 tokens that are given"),
        ({"sampling": Sampling(temperature=float("nan"))}, "temperature is nan, expected 0 to 100"),
        ({"sampling": Sampling(top_p=1.5)}, "top_p is 1.5, expected 0 to 1"),
        ({"sampling": Sampling(top_k=-1)}, "top_k is -1, expected 0 to 2147483647"),
        ({"sampling": Sampling(repetition_penalty=1e-300)}, "expected 0.01 to 100"),
        ({"sampling": Sampling(presence_penalty=-1e300)}, "expected -100 to 100"),
        ({"sampling": Sampling(frequency_penalty=1e300)}, "expected -100 to 100"),
        ({"stop": tuple(range(1000))}, "1000 stop tokens were given"),
    ],
)
def test_what_cannot_be_answered_is_refused(change, reason):
    with pytest.raises(UsageError, match=reason):
        check(replace(ASK, **change), 100, 4, LIMITS)
