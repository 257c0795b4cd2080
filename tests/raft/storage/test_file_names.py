"""The files of a node are told from those of other programs."""

from totora.raft.storage.file_names import files_of_others

INDEX = f"{7:020}"


def test_only_files_that_no_node_writes_are_of_others():
    ends = "log", "snapshot", "checkpoint", "oldest", "replaced", "kept.replaced", "2.kept.replaced"
    own = ["IDENTITY", "IDENTITY.bak", "AUDIT", "snapshot.tmp", *(f"{INDEX}.{end}" for end in ends)]
    others = {"lost+found", "7.log", "app.sqlite", "IDENTITYCARD"}
    assert files_of_others("/data", [*own, *others]) == others
