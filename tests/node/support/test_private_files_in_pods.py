import os

import pytest

from bflnode.node.support.private_files import rights_of_others


@pytest.mark.parametrize(
    ("is_owner", "is_member", "mode", "refused", "after"),
    [
        (True, True, 0o660, False, 0o600),
        (True, True, 0o664, True, 0o664),
        (True, False, 0o660, True, 0o660),
        (False, True, 0o440, False, 0o440),
        (False, True, 0o460, True, 0o460),
        (False, True, 0o444, True, 0o444),
        (False, False, 0o440, True, 0o440),
    ],
)
def test_only_the_modes_of_fsgroup_are_accepted(tmp_path, monkeypatch, is_owner, is_member, mode, refused, after):
    (key := tmp_path / "key").touch()
    key.chmod(mode)
    user, group = key.stat().st_uid + (not is_owner), key.stat().st_gid + (not is_member)
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: user)
        patch.setattr(os, "getegid", lambda: group)
        patch.setattr(os, "getgroups", list)
        assert (bool(rights_of_others(key)), key.stat().st_mode & 0o777) == (refused, after)
