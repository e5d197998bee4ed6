"""Derives examples of the gate's question from examples with excerpts.

An adapter that only sees answers also replies to the gate with an answer, instead of Yes or No, and then declines nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import cycle, islice

from dcnr.documents.content.excerpts import Excerpt, Span
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.citations import Citer, goes_beyond, has_all_words
from dcnr.documents.grounding.intent import Intent, intent_of
from dcnr.documents.grounding.prompt import GATE_QUESTION, SIMPLE_GATE_QUESTION, Setting, with_excerpts, with_setting
from dcnr.people.examples import GATE_PAIRS_MOST, Message, RatedExample


def gate_examples(examples: Mapping[str, RatedExample], passages: Mapping[str, Passage]) -> dict[str, list[Message]]:
    """Returns conversations that end with the gate's reply, by the name of their example and that reply. It is Yes for excerpts that
    support the example's answer, and No for the same ones without the supporting sentences. If none is left, those of another example
    take their place."""
    supported = list(islice(_supported(examples, passages), GATE_PAIRS_MOST))
    conversations: dict[str, list[Message]] = {}
    endings = cycle((GATE_QUESTION, SIMPLE_GATE_QUESTION))
    for number, (name, example, excerpts) in enumerate(supported):
        _, _, others = supported[number - 1]
        withheld = _unanswering(example, excerpts) or _unanswering(example, others)
        if not withheld:
            continue
        assert example.setting is not None
        setting, ending = Setting(**example.setting), next(endings)
        earlier = [{**turn, "masked": True} for turn in with_setting(example.prompt, setting)]
        for reply, shown in ("Yes", excerpts), ("No", withheld):
            prompt = with_excerpts(earlier, shown, setting.today, ending)
            conversations[f"{name}, gate's {reply}"] = [*prompt, {"role": "assistant", "content": reply}]
    return conversations


def _supported(
    examples: Mapping[str, RatedExample], passages: Mapping[str, Passage]
) -> Iterator[tuple[str, RatedExample, list[Excerpt]]]:
    """Yields the examples that ask for a fact and whose excerpts support their answer, with their names and excerpts, the newest first."""
    for name, example in reversed(list(examples.items())):
        if example.setting and example.excerpts and intent_of(example.prompt[-1]["content"]) is Intent.FACT:
            references = zip(example.passages, example.excerpts, strict=True)
            excerpts = [reference.of(passages[id]) for id, reference in references if id in passages]
            if _without_evidence(example.chosen, excerpts) != excerpts and not goes_beyond(example.chosen, excerpts):
                yield name, example, excerpts


def _unanswering(example: RatedExample, excerpts: Sequence[Excerpt]) -> list[Excerpt]:
    """Returns the excerpts without the evidence for an example's answer, and without those that may give another, such as an older price."""
    question = example.prompt[-1]["content"]
    return [left for left in _without_evidence(example.chosen, excerpts) if not has_all_words(question, left)]


def _without_evidence(answer: str, excerpts: Sequence[Excerpt]) -> list[Excerpt]:
    """Removes sentences from the excerpts until the answer gets no citation from them."""
    citer = Citer(excerpts)
    citer.push(answer)
    citer.finish()
    cited = {citation["number"]: citation["spans"] for citation in citer.citations}
    if not any(cited.values()):
        return list(excerpts)
    left = [_without_sentences(excerpt, cited.get(number, ())) for number, excerpt in enumerate(excerpts, 1)]
    return _without_evidence(answer, [excerpt for excerpt in left if excerpt.spans])


def _without_sentences(excerpt: Excerpt, words: Sequence[Span]) -> Excerpt:
    """Cuts the sentences with these words out of the passage itself. A marked gap in their place would give the reply away."""
    whole, text, position, spans = excerpt.passage.text, "", 0, []
    for start, end in excerpt.spans:
        text += whole[position:start]
        if any(start < word_end and word_start < end for word_start, word_end in words):
            position = len(whole) - len(whole[end:].lstrip())
        else:
            spans.append((len(text), len(text) + end - start))
            text, position = text + whole[start:end], end
    return replace(excerpt, passage=replace(excerpt.passage, text=text + whole[position:]), spans=tuple(spans))
