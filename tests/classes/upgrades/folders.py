"""Real directories from simulated disks."""


def saved(disk, folder):
    for name, inode in disk.names.items():
        (folder / name).write_bytes(inode.data)
    return folder
