"""A file gets its name on a host only after it is synced, so a power cut leaves either the old or the new content."""

import pytest

from tests.deploy.folder_host import configure, install_again, on_host

pytestmark = pytest.mark.slow

RECORD_SYNCS = r"""
sync() { for each; do echo "$(stat -c '%i %a' "$each") $(cksum <"$each")=$(realpath "$each")"; done >>ROOT/../synced; }
"""


@pytest.fixture
def root(tmp_path):
    (tmp_path / "synced").touch()
    return tmp_path / "host"


def unsynced(desk, root):
    """Return the lasting files of the host that were not synced under another name, with their present content and mode."""
    record = root.parent / "synced"
    earlier = record.read_text()
    synced = dict(line.split("=") for line in earlier.splitlines())
    desk.run(f"{RECORD_SYNCS.replace('ROOT', str(root))} sync $(find {root}/*/ -type f ! -name totora-step)")
    present = dict(line.split("=") for line in record.read_text().removeprefix(earlier).splitlines())
    record.write_text(earlier)
    assert present
    return [path for state, path in present.items() if synced.get(state, path) == path]


def test_files_of_a_host_are_synced_first_and_replaced_only_if_they_differ(desk, root):
    def inodes():
        return {each.name: each.stat().st_ino for each in root.glob("*/**/*") if each.is_file()}

    desk.write("restic.env", "RESTIC_PASSWORD=a")
    configure(desk, root, RECORD_SYNCS.replace("ROOT", str(root)))
    assert unsynced(desk, root) == []

    before = inodes()
    desk.write("certs/ca.pem", "renewed")
    (root / "etc/totora/restic.env").chmod(0o644)
    (root / "etc/totora/.environment.new").write_text("left by a power cut")
    install_again(desk, root)
    assert unsynced(desk, root) == []
    assert {name for name, _ in inodes().items() ^ before.items()} == {"ca.pem", "restic.env"}


def test_failed_sync_keeps_the_former_file(desk, root):
    configure(desk, root, f"sync() {{ [ ! -e {root}/broken ]; }}\n")
    (root / "broken").touch()
    desk.write("certs/ca.pem", "renewed")
    install_again(desk, root, code=1)
    assert (root / "etc/totora/ca.pem").read_text() == ""


def test_files_of_a_balancer_are_synced_first(desk, root):
    for name in "common.sh", "balance.sh":
        desk.write(name, on_host(root, (desk.folder / name).read_text()))
    stand_ins = f"""{RECORD_SYNCS.replace("ROOT", str(root))}
        haproxy() {{ :; }}; export -f haproxy
        ssh() {{ [[ ${{!#}} = */dev/tcp/* ]] || bash -c "${{!#}}"; }}
    """
    for command in "./balance.sh 10.0.0.10 final.db final.db", ". ./common.sh; SKIP=2 disable_skipped":
        desk.run(stand_ins + command)
        assert unsynced(desk, root) == []
    assert "10.0.0.2:8000 disabled" in (root / "etc/haproxy/haproxy.cfg").read_text()
