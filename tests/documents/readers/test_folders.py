"""A file that cannot be seen does not count as deleted."""

import os

from dcnr.documents.readers.folders import files_in, missing


def test_a_folder_without_permission_and_a_broken_link_are_reported_and_hide_their_files(tmp_path, monkeypatch):
    locked, linked = tmp_path / "locked", tmp_path / "linked"
    locked.mkdir()
    linked.symlink_to(tmp_path / "unmounted")
    for file in (tmp_path / "rules.md", locked / "fees.md"):
        file.touch()

    def denying(call):
        """Root may read everything, so permissions cannot be used."""

        def denied(path, *more, **options):
            if str(path).startswith(str(locked)) and (call.__name__ == "scandir" or str(path) != str(locked)):
                raise PermissionError(13, "Permission denied", str(path))
            return call(path, *more, **options)

        return denied

    for name in ("scandir", "stat", "lstat"):
        monkeypatch.setattr(os, name, denying(getattr(os, name)))
    left_out = {}
    assert list(files_in(tmp_path, left_out.__setitem__)) == [tmp_path / "rules.md"]
    assert {path: type(error) for path, error in left_out.items()} == {
        locked: PermissionError,
        linked: FileNotFoundError,
    }
    hidden = {locked / "fees.md": locked, linked / "a.md": linked, tmp_path / "deleted.md": None}
    assert missing(tmp_path, [*hidden, tmp_path / "rules.md"], {".md"}) == hidden
