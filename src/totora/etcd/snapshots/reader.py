"""Reads the buckets of a snapshot of etcd. No page is visited twice, so a damaged file cannot cause an endless loop."""

from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Final, NamedTuple

from ...ports import File
from ...raft.storage.etcd_files import BOLT_MAGIC
from ...raft.storage.snapshot_format import Damage
from .pages import (
    BRANCH_ITEM,
    BRANCH_PAGE,
    BUCKET,
    DIGEST_BYTES,
    FORMAT_VERSION,
    IS_BUCKET,
    ITEM_BYTES,
    LEAF_ITEM,
    LEAF_PAGE,
    META,
    PAGE,
    meta_checksum,
)

PAGE_SIZES: Final = tuple(1 << bits for bits in range(10, 25))
"""The page sizes that are accepted. etcd uses the page size of its host."""

DEPTH_MAX: Final = 64
"""The maximum depth of a tree of pages. A branch has at least two children, so no real tree is deeper."""

READ_BYTES: Final = 1 << 20


class Item(NamedTuple):
    """A key of a bucket, with its value.

    offset: the position of its page in the file, for error messages.
    """

    key: bytes
    value: bytes
    offset: int
    is_bucket: bool


class _Meta(NamedTuple):
    transaction: int
    page_bytes: int
    root: int
    page_count: int


class Database:
    """An open snapshot of etcd. Its methods raise Damage for invalid content, and OSError if reading fails.

    size_bytes: the size of all pages.
    read_bytes: the size of those that were read.
    """

    def __init__(self, file: File) -> None:
        self._file = file
        meta = self._current_meta()
        self._page_bytes, self._root = meta.page_bytes, meta.root
        self.size_bytes: Final = meta.page_count * meta.page_bytes
        if self.size_bytes > file.size():
            raise Damage(file.size(), f"the file is cut off here, and should have {self.size_bytes:,} bytes")
        self.read_bytes = 0
        self._is_read = bytearray(meta.page_count)
        self._buckets: dict[bytes, Item] | None = None

    def _current_meta(self) -> _Meta:
        first = self._meta_at(0)
        if first is None:
            raise Damage(0, "the header is damaged or cut off")
        second = self._meta_at(first.page_bytes)
        return first if second is None else max(first, second)

    def _meta_at(self, offset: int) -> _Meta | None:
        data = self._file.pread(META.size + 8, offset + PAGE.size)
        if len(data) < META.size or meta_checksum(data[: META.size]) != data[META.size :]:
            return None
        magic, version, page_bytes, _, root, _, _, page_count, transaction = META.unpack_from(data)
        is_valid = (magic, version) == (BOLT_MAGIC, FORMAT_VERSION) and page_bytes in PAGE_SIZES
        return _Meta(transaction, page_bytes, root, page_count) if is_valid else None

    def digest(self, report: Callable[[float], None], *, verify: bool) -> bytes:
        """Compute the SHA-256 digest of all pages.

        report: gets the fraction that is done.
        verify: raise Damage unless the file ends with this digest.
        """
        end = self._file.size() - DIGEST_BYTES if verify else self.size_bytes
        if end < self.size_bytes or end % self._page_bytes:
            raise Damage(
                self._file.size(),
                "the file does not end with a checksum, so it is cut off, or was copied from a data directory",
            )
        digest = sha256()
        for offset in range(0, end, READ_BYTES):
            report(offset / end)
            digest.update(self._file.pread(min(READ_BYTES, end - offset), offset))
        if verify and digest.digest() != self._file.pread(DIGEST_BYTES, end):
            raise Damage(end, "the checksum does not match the data before it")
        return digest.digest()

    def items(self, bucket: bytes, *, is_required: bool = False) -> Iterator[Item]:
        """Yield the items of a bucket, in order. A bucket can be read only once."""
        if self._buckets is None:
            self._buckets = {each.key: each for each in _ascending(self._tree(self._root)) if each.is_bucket}
        found = self._buckets.get(bucket)
        if found is None:
            if is_required:
                raise Damage(0, f"it is no database of etcd, because it has no bucket {bucket.decode()!r}")
            return iter(())
        if len(found.value) < BUCKET.size:
            raise Damage(found.offset, "a bucket is damaged")
        root, _ = BUCKET.unpack_from(found.value)
        return _ascending(self._tree(root) if root else _leaf(found.value[BUCKET.size :], found.offset))

    def _tree(self, number: int, depth: int = 0) -> Iterator[Item]:
        page, offset = self._page(number), number * self._page_bytes
        if PAGE.unpack_from(page)[1] != BRANCH_PAGE:
            yield from _leaf(page, offset)
            return
        if depth == DEPTH_MAX:
            raise Damage(offset, "the tree of pages is too deep")
        for at in _positions(page, BRANCH_PAGE, offset):
            yield from self._tree(BRANCH_ITEM.unpack_from(page, at)[2], depth + 1)

    def _page(self, number: int) -> bytes:
        """Read a page together with the pages that continue it."""
        if not 2 <= number < len(self._is_read):
            raise Damage(0, f"page {number:,} does not exist")
        offset = number * self._page_bytes
        page = self._read(self._page_bytes, offset)
        stored_number, _, _, further = PAGE.unpack_from(page)
        end = number + 1 + further
        if stored_number != number or end > len(self._is_read):
            raise Damage(offset, "the header of a page is damaged")
        if self._is_read.find(1, number, end) >= 0:
            raise Damage(offset, "a page is used twice")
        self._is_read[number:end] = b"\1" * (1 + further)
        return page + self._read(further * self._page_bytes, offset + self._page_bytes) if further else page

    def _read(self, size_bytes: int, offset: int) -> bytes:
        data = self._file.pread(size_bytes, offset)
        if len(data) < size_bytes:
            raise Damage(offset + len(data), "the file is cut off here")
        self.read_bytes += size_bytes
        return data


def _positions(page: bytes, kind: int, offset: int) -> range:
    """Return the positions of the items in a page of this kind."""
    if len(page) >= PAGE.size:
        _, found, count, _ = PAGE.unpack_from(page)
        end = PAGE.size + count * ITEM_BYTES
        if found == kind and end <= len(page):
            return range(PAGE.size, end, ITEM_BYTES)
    raise Damage(offset, "the header of a page is damaged")


def _leaf(page: bytes, offset: int) -> Iterator[Item]:
    positions = _positions(page, LEAF_PAGE, offset)
    end = positions.stop
    for at in positions:
        flags, distance, key_bytes, value_bytes = LEAF_ITEM.unpack_from(page, at)
        begin = at + distance
        middle = begin + key_bytes
        if begin < end or middle + value_bytes > len(page):
            raise Damage(offset, "an item of a page is damaged")
        end = middle + value_bytes
        yield Item(page[begin:middle], page[middle:end], offset, bool(flags & IS_BUCKET))


def _ascending(items: Iterator[Item]) -> Iterator[Item]:
    former = b""
    for item in items:
        if item.key <= former:
            raise Damage(item.offset, "the keys are not in order")
        former = item.key
        yield item
