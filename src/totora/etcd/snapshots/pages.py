"""The format of bbolt, the database of etcd: a tree of pages for each bucket, and one that lists the buckets.

    page 0, 1    `PAGE`, `META`, and a checksum of the latter. The one with the higher transaction is current.
    a branch     `PAGE`, a `BRANCH_ITEM` for each child, their first keys
    a leaf       `PAGE`, a `LEAF_ITEM` for each key, the keys with their values

A branch or a leaf may continue on the following pages. A snapshot ends with the SHA-256 digest of all pages.
"""

from struct import Struct
from typing import Final

PAGE: Final = Struct("<QHHI")
"""The header of a page: its number, its kind, the number of its items, and the number of pages that continue it."""

META: Final = Struct("<4s3I5Q")
"""The content of the first two pages, which describe the database.

The fields are magic, format version, page size, flags, root page, sequence, page of the free list, number of pages, and
transaction.
"""

BRANCH_ITEM: Final = Struct("<IIQ")
"""An item of a branch page: the distance from the item to its key, the size of the key, and the child's page."""

LEAF_ITEM: Final = Struct("<4I")
"""An item of a leaf page: flags, the distance from the item to its key, and the sizes of key and value."""

BUCKET: Final = Struct("<QQ")
"""The value of a bucket: its root page, and a sequence. With page 0, its only leaf follows in the value."""

ITEM_BYTES: Final = 16
DIGEST_BYTES: Final = 32
FORMAT_VERSION: Final = 2

BRANCH_PAGE, LEAF_PAGE, META_PAGE, FREE_LIST_PAGE = 0x01, 0x02, 0x04, 0x10
IS_BUCKET: Final = 1


def meta_checksum(meta: bytes) -> bytes:
    """Return bbolt's checksum of a `META` record, which is FNV-1a with 64 bits."""
    checksum = 0xCBF29CE484222325
    for byte in meta:
        checksum = (checksum ^ byte) * 0x100000001B3 % (1 << 64)
    return checksum.to_bytes(8, "little")
