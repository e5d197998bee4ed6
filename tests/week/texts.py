"""The club's documents, and what its members ask and write. All is short, because each token takes time at the real size."""

from tokenizers import Tokenizer

from dcnr.llm.chat_data import read_chat_data

DOCUMENTS = {
    "rules.md": "# Club rules\n\n## Meetings\n\nThe club meets on Tuesdays at 7 in the old mill.\n\n"
    "## Fees\n\nThe fee is 60 euros a year.\n",
    "season.md": "# The season\n\n## Tournament\n\nThe Heron Cup is on the first Saturday in May.\n\n"
    "## Lessons\n\nTomas teaches the beginners.\n",
}
QUESTION = "When does the club meet?"
CORRECTIONS = {
    1: {
        "How much is the fee?": "It is 60 euros a year. Good game!",
        "When is the Heron Cup?": "On the first Saturday in May. Good game!",
    },
    2: {"Who teaches the beginners?": "Tomas teaches them. Good game!"},
}
"""For each week, the better answers by question."""
BALLOT_QUESTIONS = (QUESTION, *CORRECTIONS[1], *CORRECTIONS[2])
_ATTEMPTS = 5


def long_example(model, tokens):
    """Returns a question and an answer that have exactly so many tokens in a dataset for this model."""
    question = "Tell me about all rounds of last winter."
    report = " ".join(f"In round {number}, white won after {20 + number % 17} moves." for number in range(1, tokens))
    offsets = Tokenizer.from_str(model.tokenizer.decode()).encode(report).offsets
    kept = tokens // 2
    for _ in range(_ATTEMPTS):
        answer = report[: offsets[kept][0]] + "!"
        data = read_chat_data([{"question": question, "answer": answer}], model, {}, 2 * tokens, 0, lambda *_: None)
        if data.manifest.chat_length == tokens:
            return question, answer
        kept += tokens - data.manifest.chat_length
    raise AssertionError(f"no beginning of the report gives an example of {tokens} tokens")
