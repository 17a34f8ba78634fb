"""Bad blocks in real files: a read that touches one fails with EIO."""

import errno
import os

from hraft.operating_system.files import posix_calls

BLOCK_BYTES = 4096


def make_unreadable(monkeypatch, path, offset=0):
    """Make the block at `offset` unreadable. A file that is written anew under the same name is readable again."""
    pread = posix_calls.pread
    bad_file = os.stat(path)
    bad_start = offset - offset % BLOCK_BYTES

    def read(descriptor, length, start):
        touches_block = start < bad_start + BLOCK_BYTES and bad_start < start + length
        if touches_block and os.path.samestat(bad_file, os.fstat(descriptor)):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return pread(descriptor, length, start)

    monkeypatch.setattr(posix_calls, "pread", read)
