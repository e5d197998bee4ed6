"""The comparison of answers with expected ones. The cases are model-labelled, and the rules were written with them."""

import pytest

from dcnr.client.evaluation.grading import GatewayAnswer
from dcnr.client.evaluation.matching import matches

FEE, WHEN, WHO, DOGS = "What do adults pay?", "When is the training?", "Who is the treasurer?", "Are dogs allowed?"
CASES = [
    (FEE, "8", ["It is €8.", "**8,00 EUR**", "Eight euros", "8.-"], ["18", "8.50", "0.8", "8,000", "8 May", ""]),
    (FEE, "8,50 €", ["8.5 euros", "EUR8.50", "8.50"], ["$8.50", "8 or 50 euros", "850"]),
    (FEE, "1200", ["1,200.00", "1.200,00 €", "1\u202f200", "1'200"], ["1.20", "200"]),
    (FEE, "25", ["twenty-five", "２５元"], ["twenty", "five"]),
    (FEE, "The annual fee for adults is 120 euros.", ["They pay €120."], ["The annual fee for adults is 90 euros."]),
    (FEE, "Der Beitrag beträgt 120 Euro im Jahr.", ["Der Preis ist 120 €."], ["Der Beitrag beträgt 12 Euro im Jahr."]),
    (WHEN, "18:30:00", ["6:30 p.m.", "um 18.30 Uhr", "18h30", "6.30PM"], ["6:30 am", "18:00"]),
    (WHEN, "6-8 pm", ["18:00–20:00", "from 6 PM to 8 PM"], ["6 to 8 am", "6 pm"]),
    (WHEN, "10 to 2 pm", ["10:00-14:00"], ["22:00-14:00"]),
    (WHEN, "Tuesdays at 7 pm", ["On Tuesday, 19:00", "dienstags um 19 Uhr"], ["Thursdays at 7 pm"]),
    (WHEN, "2026-03-07", ["March 7th", "7. März 2026", "3/7/2026"], ["7 March 2025", "17 March 2026", "3 July"]),
    (WHEN, "in May", ["On 2026-05-01"], ["You may come in June."]),
    (WHEN, "3 months", ["after three months"], ["3 weeks"]),
    (WHEN, "In the evening", ["Every evening."], ["In the morning."]),
    (WHO, "The treasurer is José Groß.", ["JOSE GROSS", "Groß, Jose\u0301"], ["The treasurer is José Berg."]),
    (WHO, "Maria Berg was elected in spring.", ["Maria Berg"], ["Mario Berg was elected in spring."]),
    (WHO, "Anna Berg, since 2024", ["It is Anna Berg (2024)."], ["Tom Fox, since 2024"]),
    (FEE, "At the Riverside Club, they pay 120.", ["120 euros"], ["At the Riverside Club, 12."]),
    (WHO, "0171 234 567", ["Call 0171-234567."], ["0171 234 568"]),
    (WHO, "anna@club.org", ["Write to Anna@club.org."], ["tom@club.org"]),
    ("谁是会计？", "会计是王小明", ["王小明。"], ["会计是李华。"]),
    ("Where is the key?", "It hangs in the entrance hall.", ["Entrance hall, not here"], ["It hangs in the bar."]),
    ("Where is the key?", "Shed A", ["In shed A."], ["In shed B."]),
    (DOGS, "No", ["Dogs aren’t allowed.", "No."], ["Yes, but not inside.", "Dogs are allowed."]),
    (DOGS, "Yes, they are welcome.", ["Dogs are allowed.", "Yes, but not inside."], ["No dogs.", "Hello"]),
    (DOGS, "Dogs are not allowed.", ["No dogs are allowed.", "No."], ["Dogs are allowed."]),
    (DOGS, "Dogs are allowed.", ["Yes."], ["Dogs are not allowed."]),
]


@pytest.mark.parametrize(("question", "expected", "right", "wrong"), CASES)
def test_other_spellings_match_and_other_facts_do_not(question, expected, right, wrong):
    assert [one for one in (expected, *right, *wrong) if matches(question, expected, one)] == [expected, *right]


@pytest.mark.parametrize(
    ("expected", "text", "answer_type", "result"),
    [
        ([], "Nada.", "declined", "right"),
        (["Not mentioned"], "Nada.", "declined", "right"),
        ([], "Yes.", "general", "wrong"),
        (["No"], "No dogs in the documents.", "declined", "declined"),
        (["No"], "The text does not mention dogs.", "documents", "declined"),
        (["leash", "lead"], "On a lead. Cats are not mentioned.", "documents", "right"),
    ],
)
def test_declining_is_only_right_without_an_expected_answer(expected, text, answer_type, result):
    answer = GatewayAnswer(answer=text, answer_type=answer_type, documents=[], first_token_s=0, total_s=0)
    assert answer.grade(DOGS, expected) == result
