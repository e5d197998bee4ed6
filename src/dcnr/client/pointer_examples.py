"""Derives examples of the pointer from examples with passages. They teach an adapter which quote answers a question."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain, islice

from dcnr.community.people.examples import NONE_EVERY, Message, RatedExample
from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.content.quotes import CANDIDATES, quotes_of
from dcnr.documents.grounding.citations import Evidence, content_words
from dcnr.documents.grounding.injection import omitted_spans
from dcnr.documents.grounding.intent import Intent, intent_of
from dcnr.documents.grounding.own_words import is_unsure, own_words
from dcnr.documents.grounding.pointer_prompt import pointer_messages, pointer_reply
from dcnr.documents.language.sentences import sentences
from dcnr.model.recipe.chat import SETTING_DATE

_Quotes = dict[Excerpt, Evidence]


def pointer_examples(examples: Mapping[str, RatedExample], passages: Mapping[str, Passage]) -> dict[str, list[Message]]:
    """Returns conversations that end with the pointer's reply, by the name of their example and that reply. The wrong quotes are
    of the example's other passages, and then those that answer other examples. None has most words of the question or answer."""
    cut = {id: dict(_quotes(passage)) for id, passage in passages.items()}
    own = {name: dict(chain(*(cut.get(id, {}).items() for id in examples[name].passages))) for name in examples}
    right = {name: quote for name in examples if (quote := _answering(examples[name], own[name]))}
    pool = [(quote, own[name][quote]) for name, quote in right.items()]
    conversations: dict[str, list[Message]] = {}
    for number, (name, quote) in enumerate(right.items()):
        example = examples[name]
        said = list(map(content_words, (example.prompt[-1]["content"], own_words(example.chosen) or quote.text)))
        others = dict(chain(own[name].items(), pool[number:], pool)).items()
        unfit = (other for other, evidence in others if not any(map(evidence.has_most, said)))
        wrong = list(islice((other for other in unfit if other.passage != quote.passage), CANDIDATES))
        position = number % min(len(wrong) + 1, CANDIDATES)
        shown: dict[int | None, list[Excerpt]] = {position: [*wrong[:position], quote, *wrong[position:]]}
        if wrong and example.written and number % NONE_EVERY == 0:  # Only an answer's words tell that no other has it.
            shown[None] = wrong
        for choice, quotes in shown.items():
            system, question = pointer_messages(example.prompt, quotes[:CANDIDATES])
            system |= {SETTING_DATE: example.setting["today"]} if example.setting else {}
            reply = pointer_reply(choice)
            conversations[f"{name}, {reply}"] = [system, question, {"role": "assistant", "content": reply}]
    return conversations


def _quotes(passage: Passage) -> Iterator[tuple[Excerpt, Evidence]]:
    """Yields a passage's quotes as search finds them, without the sentences that address the assistant."""
    omitted = omitted_spans(passage.heading, passage.text)
    for spans in quotes_of(passage.text):
        if (quote := Excerpt(passage, tuple(span for span in spans if span not in omitted))).spans:
            yield quote, Evidence(quote)


def _answering(example: RatedExample, quotes: _Quotes) -> Excerpt | None:
    """Returns the quote that supports most of the good answer, or else the only one that this keeps or cites and does not contradict."""
    if is_unsure(example.chosen) or intent_of(example.prompt[-1]["content"]) is not Intent.FACT:
        return None
    answer, kept = own_words(example.chosen), example.quotation.spans if example.quotation else {}
    claims = [content_words(answer[start:end]) for start, end in sentences(answer)]
    supported = {quote: sum(map(len, map(evidence.support, claims))) for quote, evidence in quotes.items()}
    if max(supported.values(), default=0) > 1:
        return max(supported, key=supported.__getitem__)
    named = [quote for quote in quotes if quote.passage.id in example.cited]
    named = [quote for quote in named if set(quote.spans).issubset(kept.get(quote.passage.id, quote.spans))]
    is_clear = len(named) == len(example.cited) == 1 and not any(map(quotes[named[0]].contradicts, claims))
    return named[0] if is_clear else None
