"""Chooses excerpts within a budget of tokens: the best sentences, and as much of their paragraphs and lists as they are worth."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import accumulate, groupby, pairwise
from typing import NamedTuple

from dcnr.answers.excerpts.sections import Section
from dcnr.answers.excerpts.sentence_scores import Sentence
from dcnr.answers.search.index import Source
from dcnr.documents.content.outline import Block, outline
from dcnr.documents.content.quotation import ATTRIBUTION
from dcnr.documents.content.quoted_text import attributions, header_fields
from dcnr.documents.grounding.prompt import short_dated_label
from dcnr.documents.language.token_estimate import tokens

_NEXT_PENALTY, _PREVIOUS_PENALTY = 0.15, 0.35
"""A sentence scores at least as much as its neighbor in the paragraph, less this."""
_CAPTION_CHARACTERS, _CAPTIONS = 100, 2
"""Length and number of the lines before a table that count as its caption and unit."""
_LIST_BONUS, _LIST_TOKENS = 0.3, 400
"""Bonus and length limit of a whole list, if one was asked for."""
_REMARK_TOKENS = 8
"""A sentence up to this length goes with the one before it, as the outcome of a motion does."""
_REPLY_TOKENS = 40
"""Length of the document's own words on each side of a quotation that go with it, because they may contradict it."""
_PARAGRAPH_PENALTY, _LIST_PENALTY = 0.003, 0.001
"""A whole paragraph or list scores as its best sentence does, less this for each token."""


class Budget(NamedTuple):
    tokens: int
    """Estimated tokens of all excerpts with their labels."""
    passages: int
    margin: float
    """Text that scores this much less than the best sentence is left out, so excerpts only grow where the ranking is unsure."""
    favors_lists: bool = False
    """Whether a list was asked for. A long one is then chosen from its beginning, instead of with its best items."""
    row_contrast: float = 6
    """A row that lacks keywords of its table's best row loses this multiple of their difference in score."""


class _Extent(NamedTuple):
    """Sentences that are chosen together or not at all."""

    score: float
    sentences: Sequence[Sentence]


def select_excerpts(sections: Sequence[Section], found: Sequence[Sentence], budget: Budget) -> list[Source]:
    """Returns passages with the spans of their excerpts: the best section first, and its passages in their order."""
    extents = [extent for section in sections for extent in _Outline(section, found, budget).extents()]
    extents.sort(key=lambda extent: -extent.score)
    least = max((sentence.score for extent in extents for sentence in extent.sentences), default=0) - budget.margin
    chosen: dict[Source, set[Sentence]] = {}
    left: float = budget.tokens
    for extent in extents:
        if extent.score < least:
            break
        added = [sentence for sentence in extent.sentences if sentence not in chosen.get(sentence.source, ())]
        new_sources = {sentence.source for sentence in added} - chosen.keys()
        cost = _tokens(added) + sum(tokens(short_dated_label(source.excerpt)) for source in new_sources)
        if not chosen or (cost <= left and len(chosen) + len(new_sources) <= budget.passages):
            for sentence in added:
                chosen.setdefault(sentence.source, set()).add(sentence)
            left -= cost
    section_of = {source: section for section in sections for source in section}
    ordered = dict.fromkeys(source for best in chosen for source in section_of[best] if source in chosen)
    following = {source: later.passage.id for section in sections for source, later in pairwise(section)}
    excerpts = []
    for source in ordered:
        spans = tuple(sorted(sentence.span for sentence in chosen[source]))
        is_continuation = source != next(iter(section_of[source]))
        excerpts.append(
            replace(source, spans=spans, following=following.get(source, ""), is_continuation=is_continuation)
        )
    return excerpts


def _tokens(sentences: Iterable[Sentence]) -> float:
    return sum(tokens(sentence.text) for sentence in sentences)


def _beginning(sentences: list[Sentence], most_tokens: int) -> list[Sentence]:
    sizes = accumulate(tokens(sentence.text) for sentence in sentences)
    return sentences[: max(sum(size <= most_tokens for size in sizes), 1)]


def _quote_contexts(sentences: list[Sentence]) -> dict[Sentence, list[Sentence]]:
    """Returns for each quoted sentence of a section who wrote it, and what the document says to it."""
    by_place = {(sentence.source, sentence.span): sentence for sentence in sentences}
    contexts: dict[Sentence, list[Sentence]] = {}
    for source in dict.fromkeys(sentence.source for sentence in sentences):
        for span, attribution in attributions(source.passage.text).items():
            if quoted := by_place.get((source, span)):
                contexts[quoted] = [by_place[source, part] for part in attribution if (source, part) in by_place]
    introductions = {sentence for context in contexts.values() for sentence in context}
    runs = [list(run) for _, run in groupby(sentences, lambda sentence: sentence.is_quoted)]
    own = [[part for part in run if part not in introductions and not header_fields(part.text)] for run in runs]
    for index, run in enumerate(runs):
        if not run[0].is_quoted:
            continue
        reply = _beginning(own[index + 1], _REPLY_TOKENS) if index + 1 < len(runs) else []
        if index == 1:  # A reply may stand above the first quotation. Above a later one, it answers another.
            reply += _beginning(sorted(own[0], key=lambda sentence: -sentence.score), _REPLY_TOKENS)
        signature = [run[-1]] if run[-1].text.lstrip("> ").startswith(ATTRIBUTION) else []
        for sentence in run:
            contexts[sentence] += signature + reply
    return contexts


class _Outline:
    """The scored sentences of a section in its paragraphs, rows and lists."""

    def __init__(self, section: Section, found: Sequence[Sentence], budget: Budget) -> None:
        self._budget, sources = budget, list(section)
        self._sentences = [sentence for sentence in found if sentence.source in section]
        by_place = {(sources.index(sentence.source), sentence.span): sentence for sentence in self._sentences}
        self._own: dict[Block, list[Sentence]] = {}
        for root in outline([source.passage.text for source in sources]):
            for block in root.walk():
                self._own[block] = [by_place[place] for place in block.sentences if place in by_place]
        self._scores = self._with_neighbors() | self._row_scores()
        self._quote_contexts = _quote_contexts(self._sentences)
        self._remarks = {
            sentence: following
            for sentence, following in pairwise(self._sentences)
            if tokens(following.text) <= _REMARK_TOKENS and not following.is_row
        }

    def extents(self) -> Iterator[_Extent]:
        """Yields each sentence, and each block with the items below it, all with their context."""
        for block, own in self._own.items():
            above = self._above(block)
            for sentence in own:
                yield self._extent(self._scores[sentence], [sentence], above)
            inside = {sentence for part in block.walk() for sentence in self._own[part]}
            whole = [sentence for sentence in self._sentences if sentence in inside]
            if len(whole) <= 1:
                continue
            score = max(self._scores[sentence] for sentence in whole)
            if len(block.children) > 1 and self._budget.favors_lists:
                whole, score = _beginning(whole, _LIST_TOKENS), score + _LIST_BONUS
            penalty = _LIST_PENALTY if block.children else _PARAGRAPH_PENALTY
            yield self._extent(score - penalty * _tokens(whole), whole, above)

    def _extent(self, score: float, sentences: list[Sentence], above: list[Sentence]) -> _Extent:
        remark = [self._remarks[sentences[-1]]] if sentences[-1] in self._remarks else []
        chosen = [*above, *sentences, *remark]
        context = [other for sentence in chosen for other in self._quote_contexts.get(sentence, ())]
        return _Extent(score, list(dict.fromkeys(chosen + context)))

    def _above(self, block: Block) -> list[Sentence]:
        """Returns what a block cannot be understood without: the caption of a row, or the items and the introduction above an item."""
        own = self._own[block]
        if own and own[0].is_row:
            before = self._sentences[: self._sentences.index(own[0])]
            lines = [sentence for sentence in before if sentence.source == own[0].source and not sentence.is_row]
            return [line for line in lines[-_CAPTIONS:] if len(line.text) <= _CAPTION_CHARACTERS]
        above = []
        for ancestor in block.ancestors():
            sentences = self._own[ancestor]
            if ancestor.parent:
                above += sentences[:1]
            if sentences and not sentences[-1].text.endswith("."):
                above.append(sentences[-1])
        return above

    def _with_neighbors(self) -> dict[Sentence, float]:
        """Returns the scores, raised beside good sentences: often one names the matter, and the next has the fact."""
        scores = {sentence: sentence.score for sentence in self._sentences}
        block_of = {sentence: block for block, own in self._own.items() for sentence in own}
        for first, second in pairwise(self._sentences):
            block = block_of[second]
            introduces_list = block.children and not block.parent
            if block is block_of[first] or introduces_list:
                scores[second] = max(scores[second], scores[first] - _NEXT_PENALTY)
                scores[first] = max(scores[first], second.score - _PREVIOUS_PENALTY)
        return scores

    def _row_scores(self) -> dict[Sentence, float]:
        """Widens the gaps between a table's rows, which score alike because they share their headers."""
        rows = sorted((sentence for sentence in self._sentences if sentence.is_row), key=lambda row: row.score)
        scores = {}
        for row in rows:
            if row.keywords < rows[-1].keywords:
                scores[row] = row.score - self._budget.row_contrast * (rows[-1].score - row.score)
        return scores
