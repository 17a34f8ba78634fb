"""`SnapshotDownload`: a backup that a node is sending."""

from hraft.client.drivers.interface import NoResponse, ResponseStream
from hraft.client.errors import Unavailable
from hraft.client.watch_stream import CLIENT_WATCH_SILENCE_SECONDS


class SnapshotDownload:
    """The body of a response to `GET /v1/snapshot`. It must be closed."""

    def __init__(self, url: str, stream: ResponseStream) -> None:
        #: The URL of the node that sends the backup.
        self.url = url
        self._stream = stream

    async def read(self) -> bytes:
        """Return the next bytes, which are empty at the end. Raises Unavailable if the connection breaks."""
        try:
            return await self._stream.read(CLIENT_WATCH_SILENCE_SECONDS)
        except NoResponse as error:
            raise Unavailable(f"the download was interrupted: {error}") from error

    def close(self) -> None:
        self._stream.close()
