"""Finds the sentence of a quote that answers a question, if one clearly leads."""

from __future__ import annotations

from dcnr.documents.content.passages import LINK_TARGET
from dcnr.documents.language.terms import analyze
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.quotes.quote import Sentence
from dcnr.gateway.answers.search.index import Source
from dcnr.gateway.answers.search.query import Part
from dcnr.gateway.answers.search.vectors import distance

_KEYWORD_WEIGHT = 0.3
"""Weight of a sentence's BM25, relative to its distance from the question."""
_LEAD = 0.15
"""Score by which a marked sentence leads the next one."""
_INFORMATIVE_WORDS = 2
"""A sentence with fewer words beyond the question's only names the matter."""


async def leading_sentence(library: Library, question: Part, quote: Source) -> Sentence | None:
    texts = [LINK_TARGET.sub("", quote.passage.text[start:end]) for start, end in quote.spans]
    analyzed = list(map(analyze, texts))
    mean_length = sum(sentence.terms.total() for sentence in analyzed) / len(analyzed) or 1
    scores = [question.keywords.score(sentence, mean_length) for sentence in analyzed]
    if (vectors := await library.encode([question.texts[-1], *texts])) is not None:
        pairs = zip(scores, vectors[1:], strict=True)
        scores = [_KEYWORD_WEIGHT * bm25 - distance(vectors[0], vector) for bm25, vector in pairs]
    best, *others = sorted(range(len(texts)), key=lambda index: -scores[index])
    if any(scores[best] - scores[other] < _LEAD for other in others):
        return None
    # The answer then follows the sentence: it introduces a list, repeats the question, or names the matter.
    if (
        texts[best].endswith((":", "：", "?", "？"))
        or question.questions[-1].new_words(texts[best]) < _INFORMATIVE_WORDS
    ):
        return None
    return quote.passage.id, quote.spans[best]
