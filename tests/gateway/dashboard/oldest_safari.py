"""What Safari on iOS 15.4 lacks, according to MDN's browser-compat-data: the features that a page is likely to use."""

import re

_FUNCTIONS = {
    "AbortSignal": "timeout any",
    "Array": "fromAsync",
    "Array.prototype": "toSorted toReversed toSpliced with",
    "Object": "groupBy",
    "Map": "groupBy",
    "Promise": "withResolvers try",
    "RegExp": "escape",
    "Response": "json",
    "URL": "canParse parse",
    "Set.prototype": "union intersection difference symmetricDifference isSubsetOf isSupersetOf isDisjointFrom",
    "String.prototype": "isWellFormed toWellFormed",
    "Iterator.prototype": "map filter take drop flatMap reduce toArray forEach some every find",
    "Blob.prototype": "bytes",
    "Response.prototype": "bytes",
    "ReadableStream.prototype": "values",
    "Uint8Array": "fromBase64 fromHex",
    "Uint8Array.prototype": "toBase64 toHex",
    "URLSearchParams.prototype": "size",
    "HTMLFormElement.prototype": "requestSubmit",
    "HTMLElement.prototype": "showPopover hidePopover togglePopover",
    "HTMLInputElement.prototype": "showPicker",
    "Intl": "DurationFormat",
    "window": "requestIdleCallback CompressionStream DecompressionStream cookieStore",
}
REMOVE_NEWER_FUNCTIONS = "".join(
    f"delete {owner}.{name};" for owner, names in _FUNCTIONS.items() for name in names.split()
)
"""A script that deletes them from a page."""

_STATIC_CALLS = "|".join(
    rf"\b{owner}\.{name}\b" for owner, names in _FUNCTIONS.items() if "." not in owner for name in names.split()
)
NEWER_SCRIPT = re.compile(
    rf"""{_STATIC_CALLS}
    |\.(?:to(?:Sorted|Reversed|Spliced|Array|Hex|Base64)|with|union|intersection|difference|is\w+setOf|bytes)\(
    |\.(?:requestSubmit|checkVisibility|showPicker|\w+Popover|\w+WellFormed)\(|\b(?:requestIdleCallback|\w*ompressionStream)\b
    |\.(?:keys|values|entries)\(\)\.(?:map|filter|some|every|find|reduce|flatMap|forEach)\(
    |(?<!\?")(?<!RegExp\(")(?<!=1\))\(\?<[=!]   # A lookbehind, except in Marked's test for it and the choices after that.
    |\bstatic\ *\{{|\bwith\ *\{{\ *type|^(?:(?:export\ )?const\ \w+\ =\ )?await\ |\ (?:popover|inert)[=\ >]""",
    re.VERBOSE | re.MULTILINE,
)
NEWER_STYLE = re.compile(
    r"""color-mix\(|light-dark\(|\(from\ |@(?:container|scope|property|starting-style)|subgrid|&|\d(?:r?lh|cq[whib])\b
    |text-wrap|field-sizing|scrollbar-gutter|overscroll-behavior|content-visibility|overflow(?:-[xy])?:\ *clip
    |:(?:user-(?:in)?valid|popover-open|open|modal|dir)\b|@media[^{]*[<>]
    |(?<!-webkit-)(?<!all;\ )(?<!none;\ )(?:user-select|backdrop-filter|line-clamp):""",
    re.VERBOSE,
)
