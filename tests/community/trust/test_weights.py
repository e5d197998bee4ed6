"""Only imports that are not known to be trained, and the results of public sessions, are public."""

import pytest

from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA
from dcnr.community.trust.weights import is_public, recorded_privacy
from dcnr.compute.formats.model_card import Provenance, exported_origin, model_card
from dcnr.protocol.session.release import Release, WeightsObject


def release(origin, base=None, content="1"):
    own = WeightsObject(sha256=content * 64, size_bytes=1)
    weights = {"head": own} if base is None else {**base.weights, "head_lora": own}
    origin = origin if base is None else origin | {"base_id": base.id}
    return Release(name="r", network="n", network_name="n", weights=weights, origin=origin)


BASE = release({"hub": "a/b"}, content="a")
TRAINED = release({"session": "s"}, content="b")


@pytest.mark.parametrize(
    ("one", "expected"),
    [
        (release({"folder": "smollm"}), True),
        (release({"session": "s"}), False),
        (release({"session": "s"} | recorded_privacy(COMMUNITY_DATA)), False),
        (release({"session": "s"} | recorded_privacy(PUBLIC_DATA)), True),
        (release({"session": "s"}, BASE), False),
        (release({"hub": "c/d"}, BASE), True),
        (release({"hub": "c/d"}, TRAINED), False),
        (release({"folder": "mine"}, BASE), False),
        (release({"folder": "exported by 0.6.0"}, content="b"), False),
    ],
)
def test_the_origin_decides(one, expected):
    releases = {each.id: each for each in (BASE, TRAINED, one)}
    assert is_public(one, releases) == expected
    assert is_public(BASE, releases)


@pytest.mark.parametrize(("origin", "expected"), [({"hub": "a/b"}, True), ({"session": "s", "data": "club"}, False)])
def test_exporting_and_importing_again_and_again_changes_nothing(tmp_path, origin, expected):
    for _ in range(2):
        (tmp_path / "README.md").write_text(model_card(Provenance(origin=origin), "", library="transformers"))
        origin = {"folder": "merged"} | exported_origin(tmp_path)
        assert is_public(release(origin), {}) == expected
