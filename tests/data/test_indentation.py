"""Items and rows that only their indentation puts into a group keep that group, in every format."""

import pytest

from tests.data.office_files import line, open_document, word
from tests.data.test_formatting import seen

pytestmark = pytest.mark.portable

ITEMS = (0, "Boat gear"), (1, "Oars"), (1, "Life jackets for all"), (2, "Small"), (0, "Food"), (1, "Water")
LIST = "Bring these: / " + "\n".join(f"{'  ' * level}- {text}" for level, text in ITEMS) + " / See you."
LINES = (0, "Bring these:"), *ITEMS, (0, "See you.")
ODT_MARGINS = "".join(
    f'<style name="P{level}" family="paragraph"><paragraph-properties margin-left="{level}cm"/></style>'
    for level in range(3)
)


def joined(template, entries=LINES):
    return "".join(template(level, text) for level, text in entries)


def outlook_item(level, text):
    font, marker = [("Symbol", "·"), ('"Courier New"', "o"), ("Wingdings", "§")][level]
    return (
        f"<p class=MsoListParagraph style='text-indent:-18.0pt;mso-list:l0 level{level + 1} lfo1'>"
        f"<![if !supportLists]><span style='font-family:{font}'><span style='mso-list:Ignore'>{marker}"
        f"<span>&nbsp;&nbsp; </span></span></span><![endif]>{text}<o:p></o:p></p>"
    )


def around(items, template="<p>{}</p>"):
    return template.format("Bring these:") + items + template.format("See you.")


LISTS = {
    "spaces.txt": lambda: joined(lambda level, text: f"{'  ' * level}{text}\n"),
    "tabs.txt": lambda: joined(lambda level, text: "\t" * level + f"{text}\n\n"),
    "outlook.html": lambda: around(joined(outlook_item, ITEMS)),
    "margins.html": lambda: joined(lambda level, text: f"<p style='margin:0 0 0 {level * 40}px'>\n   {text}"),
    "bullets.html": lambda: around(joined(lambda level, text: f"<p style='padding-left:{level}em'>• {text}", ITEMS)),
    "spaces.html": lambda: joined(lambda level, text: f"{'&nbsp; ' * level}{text}<br>\n"),
    "margins.docx": lambda: word(joined(lambda level, text: line(text, f'<ind w:left="{level * 720}"/>'))),
    "first lines.docx": lambda: word(joined(lambda level, text: line(text, f'<ind w:firstLine="{level * 720}"/>'))),
    "spaces.docx": lambda: word(joined(lambda level, text: line("   " * level + text))),
    "margins.odt": lambda: open_document(
        joined(lambda level, text: f'<p style-name="P{level}">{text}</p>'), ODT_MARGINS
    ),
    "tabs.odt": lambda: open_document(joined(lambda level, text: f"<p>{'<tab/>' * level}{text}</p>")),
    "spaces.odt": lambda: open_document(joined(lambda level, text: f'<p><s c="{level * 4}"/>{text}</p>')),
}


@pytest.mark.parametrize("name", LISTS)
def test_indented_lines_are_a_nested_list(name):
    assert seen(name, LISTS[name]()) == LIST
