"""A signal handler can raise while a reader is being built. The finalizers of such objects must not fail."""

import socket
from unittest.mock import patch

import pytest

from hraft.client.drivers import blocking
from hraft.client.drivers.descriptors import CheckedReader


def test_a_reader_whose_constructor_has_not_run_can_be_closed():
    reader = CheckedReader.__new__(CheckedReader)
    reader.close()
    assert reader.closed


def test_a_response_whose_constructor_was_interrupted_can_be_closed():
    response = blocking._LongLivedResponse.__new__(blocking._LongLivedResponse)
    with socket.socket() as opened, patch.object(blocking, "CheckedReader", side_effect=KeyboardInterrupt):
        with pytest.raises(KeyboardInterrupt):
            response.__init__(opened)
        response.close()
    assert response.closed
