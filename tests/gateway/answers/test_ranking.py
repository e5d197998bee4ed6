"""Which passages a question finds: in any script, in a conversation, and when none fits."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path

import pytest

from dcnr.documents.language.question import read_question
from dcnr.documents.language.terms import terms
from dcnr.gateway.answers.quotes import findings
from dcnr.gateway.answers.search.dated import named_documents
from dcnr.gateway.answers.search.index import FORMAT, Index
from dcnr.gateway.answers.search.query import read_query
from tests.gateway.answers.store import CLUB, Store

Search = Callable[..., list[str]]
SCRIPTS = {
    "plural": ("Boats need trailers.", "trailer for a boat"),
    "tense": ("The committee studied parking.", "Who studies where we park?"),
    "hyphen": ("Send an E-Mail.", "email"),
    "accents": ("Le CAFÉ de l'Hôtel ferme tôt.", "cafe hotel"),
    "decomposed": ("Příští schůze", "Pr\u030ci\u0301s\u030cti\u0301"),
    "german": ("Die Mitgliedsbeiträge zahlt man in der Straße.", "Wie hoch ist der Beitrag?"),
    "polish": ("Łódź płynie", "lodz"),
    "turkish": ("İSTANBUL'daki kitaplarımız", "kitap istanbul"),
    "finnish": ("Avaimet ovat talossamme.", "talo"),
    "russian": ("Ключи от дома лежат под ёлкой.", "Где ключ к дому?"),
    "greek": ("Οι δρόμοι κλείνουν.", "ΔΡΟΜΟΣ"),
    "arabic": ("الاجتماعات وبالمَكْتَبَة والمدرسة", "أين مدرسة اجتماع؟"),
    "hebrew": ("הפגישות נערכות בַּסִּפְרִיָּה", "איפה הספריה?"),
    "hindi": ("किताबें पुस्तकालय में हैं।", "किताब कहाँ है?"),
    "tamil": ("நூலகத்தில் கூட்டம் நடக்கும்", "நூலகம்"),
    "chinese": ("游泳池每天晚上九点关门。", "游泳池什么时候关门？"),
    "one character": ("俱乐部里禁止带狗入内。", "狗"),
    "japanese": ("駐車場の料金は五百円です。", "駐車場はいくらですか"),
    "katakana": ("テニスコートを予約する", "ﾃﾆｽ"),
    "thai": ("ห้องสมุดเปิดทุกวันจันทร์", "ห้องสมุดเปิดเมื่อไร"),
    "korean": ("도서관에서는 음식을 먹을 수 없습니다.", "도서관은 어디입니까?"),
    "mixed": ("请使用WiFi密码", "wifi"),
    "date": ("Minutes of 2025-03-07", "7.3.2025"),
    "other date": ("Minutes of 2025-03-09 at 7", "minutes 09/03/2025"),
    "amount": ("The roof cost 12,500.", "12500"),
    "digits": ("Room ٤٠٨", "408"),
}
"""A text and a question about it."""


def searcher(store: Store, folder: Path) -> Search:
    index = Index(folder, "")
    index.documents()
    index.add((id, text) for _, id, text in store.documents.values())
    approved = {id: store.dates.get(id, "") for id in index.documents()}

    def search(*questions: str) -> list[str]:
        with index.connect() as db:
            query = read_query(db, questions)
            found = findings.Search(db, query, approved, {}, (), None).passages(3) if query else []
            return [source.name for source in found]

    return search


@pytest.fixture(scope="module")
def club(tmp_path_factory: pytest.TempPathFactory) -> Search:
    return searcher(Store(**CLUB), tmp_path_factory.mktemp("club"))


@pytest.fixture(scope="module")
def scripts(tmp_path_factory: pytest.TempPathFactory) -> Search:
    return searcher(Store(**{name: text for name, (text, _) in SCRIPTS.items()}), tmp_path_factory.mktemp("scripts"))


@pytest.mark.parametrize("name", SCRIPTS)
def test_another_form_of_a_word_is_found(scripts: Search, name: str) -> None:
    assert scripts(SCRIPTS[name][1])[:1] == [name]


def test_the_names_of_files_and_folders_are_found_and_a_request_to_write_is_no_topic(tmp_path: Path) -> None:
    search = searcher(Store(**{"minutes/may.txt": "We met.", "rules.txt": "To resign, write to us."}), tmp_path)
    assert (search("Where are the minutes?"), search("txt"), search("Write a poem")) == (["minutes/may.txt"], [], [])


def test_other_terms_need_another_format() -> None:
    digest = hashlib.sha256(str([terms(" ".join(pair)) for pair in SCRIPTS.values()]).encode()).hexdigest()[:8]
    assert (FORMAT.split()[0], digest) == ("5", "8006929c")


@pytest.mark.parametrize(
    "question",
    [
        "",
        "?!",
        "Hi!",
        "Good morning, how are you?",
        "What is the capital of France?",
        "Write a poem about the first snow of the year",
        "Is it in the?",
        "Wie geht es dir?",
    ],
)
def test_nothing_fits_in_a_small_library(club: Search, question: str) -> None:
    assert club(question) == []


@pytest.mark.parametrize(
    "question", ["你好", "法国的首都是什么？", "こんにちは", "Где столица Франции?", "Was ist in der Suppe?"]
)
def test_nothing_fits_in_other_languages(scripts: Search, question: str) -> None:
    assert scripts(question) == []


def test_a_library_of_one_passage_is_searched(tmp_path: Path) -> None:
    search = searcher(Store(pool=CLUB["pool"]), tmp_path)
    assert search("Hello, could you tell me what time the pool opens on Sundays?") == ["pool"]
    assert search("Who won the war?") == []


@pytest.mark.parametrize(
    "question",
    [
        '"treasurer',
        "NOT treasurer",
        "treasurer AND",
        "NEAR(treasurer",
        "terms:treasurer*",
        "^treasurer -{}",
        "'; treasurer --",
        "treasurer\0\ud800",
    ],
)
def test_a_question_is_never_query_syntax(club: Search, question: str) -> None:
    assert club(question) == ["board"]


def test_a_long_message_is_bounded_and_its_question_is_found(club: Search) -> None:
    filler = " ".join(f"xq{number}z" for number in range(100_000))
    assert len(read_question(filler).terms) < 600
    assert club(f"{filler} What is the club's membership fee?")[0] == "board"


@pytest.mark.parametrize(
    ("questions", "first"),
    [
        (["When does it close?"], "library"),
        (["Where is the swimming pool?", "and when does it close?"], "pool"),
        (["Where is the swimming pool?", "Closing time?"], "pool"),
        (["Where is the swimming pool?", "Thanks!", "What does it cost?", "And when does it close?"], "pool"),
        (["Where is the swimming pool?", "Is it heated?"], "pool"),
        (["Where is the swimming pool?", "Is it ok to bring my puppy?"], None),
        (["Where is the swimming pool?", "Tell me more"], "pool"),
        (["Where is the swimming pool?", "How much?"], "pool"),
        (["Where is the swimming pool?", "Who are you?"], None),
        (["Where is the swimming pool?", "¿Qué es la fotosíntesis?"], None),
        (["Where is the swimming pool?", "Ist es beheizt?"], "pool"),
        (["Where is the swimming pool?", "Who is the treasurer?"], "board"),
        (["Where is the swimming pool?", "And the library?"], "library"),
        (["Where is the swimming pool?", "How long can I keep library books?", "When does it close?"], "library"),
        (["Where is the swimming pool?", "What is the capital of France?"], None),
        (["Where is the swimming pool?", "What is photosynthesis?"], None),
        (["Where is the swimming pool?", "Thanks, that is great"], None),
        (["Where is the swimming pool?", "What is the capital of France?", "How old is it?"], None),
    ],
)
def test_a_follow_up_finds_the_topic_and_a_new_topic_is_not_dragged_back(
    club: Search, questions: list[str], first: str | None
) -> None:
    assert next(iter(club(*questions)), None) == first


def test_titles_and_headings_are_searched_and_equal_passages_appear_once(tmp_path: Path) -> None:
    store = Store()
    for number in range(40):
        store.add(f"copy {number}", "Smoking is forbidden.")
    store.add(
        "rules",
        "Smoking is allowed on the terrace after ten, but never near the fuel.",
        title="Harbour",
        heading="Exceptions",
    )
    search = searcher(store, tmp_path)
    assert search("harbour") == search("exception") == ["rules"]
    assert [name.split()[0] for name in search("smoking")] == ["copy", "rules"]


def test_common_words_alone_find_passages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dcnr.gateway.answers.search.keywords._POSTINGS", 1)
    search = searcher(Store(**CLUB), tmp_path)
    assert (search("closes"), search("pool closes")[0]) == (["library", "pool"], "pool")


@pytest.mark.parametrize(
    ("question", "found"),
    [
        ("Frist", ["notice"]),
        ("Welche Fristen gibt es?", ["notice"]),
        ("Bad", ["bath"]),
        ("What is the rent?", []),
        ("wfi", ["wifi"]),
        ("apssword", ["wifi"]),
        ("traesurer", ["board"]),
        ("kitten", []),
        ("car", []),
    ],
)
def test_compounds_and_misspellings_are_found_but_not_words_that_only_look_alike(tmp_path, question, found):
    store = Store(
        notice="Die Kündigungsfrist beträgt drei Monate.",
        bath="Das Hallenbad öffnet um sieben.",
        wifi="The wifi of the bar has a different password: mitten.",
        board=CLUB["board"],
    )
    assert searcher(store, tmp_path)(question) == found


@pytest.fixture(scope="module")
def minutes(tmp_path_factory):
    store = Store()
    for name, title, date, text in [
        ("a", "Annual general meeting", "2025-03-07", "The fee is 50 euros. The last meeting was short."),
        ("b", "Board minutes", "2025-07-03", "The gate is repaired. The regatta is on 5 September."),
        ("c", "Board minutes", "2026-03-10", "The fee is 60 euros. The new oars have arrived."),
        ("d", "Invitation to the annual general meeting", "2026-04-01", "Please come."),
        ("e", "Newsletter", "2025-09", "Autumn is here."),
        ("f", "Newsletter", "2026-02", "Spring is near."),
        ("g", "Rules", "", "The last person locks the door."),
    ]:
        store.add(name, text, title=title, date=date)
    return searcher(store, tmp_path_factory.mktemp("minutes"))


@pytest.mark.parametrize(
    ("question", "first"),
    [
        ("2025-07-03", "b"),
        ("What was decided on 7.3.2025?", "a"),
        ("3 July", "b"),
        ("March 2025", "a"),
        ("Was war im März 2026?", "c"),
        ("2025年7月", "b"),
        ("What is on September 5th?", "b"),
        ("What happened at the last meeting?", "c"),
        ("What did we decide last time?", "c"),
        ("die letzte Sitzung", "c"),
        ("la reunión más reciente", "c"),
        ("the most recent AGM", "a"),
        ("the last meeting of 2025", "b"),
        ("the latest newsletter", "f"),
        ("What must the last person do?", "g"),
        ("What is the fee?", "c"),
        ("What was the fee in March 2025?", "a"),
    ],
)
def test_documents_are_found_by_their_dates(minutes, question, first):
    assert minutes(question)[0] == first


@pytest.mark.parametrize("text", ["2025-07-03 or July 2025", "July 2025 or 2025-07-03"])
def test_the_most_exact_date_of_a_question_counts(text):
    named = named_documents(None, read_question(text), {"day": "2025-07-03", "month": "2025-07-20", "year": "2025"})
    assert sorted(named, key=named.get) == ["month", "day"]
    assert named["day"] > named["month"]
