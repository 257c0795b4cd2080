"""A host gets exactly the listed files, also from the tar of macOS."""

import tarfile

import pytest

pytestmark = pytest.mark.slow

# Unless it is told not to, that tar stores the extended attributes of a file twice: in a member ._NAME, and in a header.
TAR_OF_MACOS = r"""
tar() {
    [[ $1 = -c* ]] || { command tar "$@"; return; }
    local headers=(--format=pax --pax-option=LIBARCHIVE.xattr.com.apple.provenance:=AQ) members=(-C "$DESK" ._metadata)
    [[ $* != *--no-xattrs* ]] || headers=()
    [[ -z ${COPYFILE_DISABLE-} && $* != *--no-mac-metadata* ]] || members=()
    command tar "${headers[@]}" "$@" "${members[@]}" | tee "$DESK/sent.tar"
}
export -f tar
export DESK=$PWD
touch ._metadata
"""


def files_sent_by(desk, command):
    desk.run(TAR_OF_MACOS + command)
    with tarfile.open(desk.folder / "sent.tar") as archive:
        assert not [name for each in archive for name in each.pax_headers if "xattr" in name]
        return {each.name.removeprefix("./") for each in archive if each.isfile()}


def test_release_has_no_metadata(desk):
    files = {"requirements.txt", "versions/1_first.py"}
    (desk.folder.parent / "shop/versions").mkdir(parents=True)
    for name in files:
        desk.write(f"../shop/{name}", "")
    assert files_sent_by(desk, "./upload.sh new ../shop") == files


def test_configuration_has_no_metadata(desk):
    sent = files_sent_by(desk, ". ./common.sh; configure 1")
    assert "environment" in sent
    assert "._metadata" not in sent
