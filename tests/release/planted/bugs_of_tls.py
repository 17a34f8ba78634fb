"""What `hraft/tls` promises. Data only, see `planted_bug`."""

from tests.release.planted.planted_bug import bug

_WIRE = "TLS is not simulated"

TLS = (
    bug(
        "O18a",
        "a node connects to nodes without a certificate",
        "net/tls",
        "    if credentials.authorities:\n        _verify(",
        "    if False:\n        _verify(",
        unseen=_WIRE,
    ),
    bug(
        "O18b",
        "certificates for any host are accepted",
        "net/tls",
        "                handshake.objection = objection_to_host(found, handshake.host)\n",
        "                pass\n",
        unseen=_WIRE,
    ),
    bug(
        "O18c",
        "untrusted and expired certificates are accepted",
        "net/tls",
        "    if not is_good:\n",
        "    if False:\n",
        unseen=_WIRE,
    ),
    bug(
        "O18g",
        "the certificate of a client is accepted on the Raft port",
        "net/tls",
        "        _verify(context, credentials.authorities, _is_nodes if is_for_nodes else _is_acceptable)\n",
        "        _verify(context, credentials.authorities, _is_acceptable)\n",
        unseen=_WIRE,
    ),
    bug(
        "O18d",
        "a TLS handshake has no timeout",
        "net/tls_connection",
        "callLater(TLS_HANDSHAKE_TIMEOUT_SECONDS, self._too_slow)",
        "callLater(TLS_HANDSHAKE_TIMEOUT_SECONDS, lambda: None)",
        unseen=_WIRE,
    ),
    bug(
        "O18e",
        "a connection is used before the TLS handshake is complete",
        "net/tls_connection",
        "await connection.shaken()\n",
        "pass\n",
        unseen=_WIRE,
    ),
    bug(
        "O18f",
        "pausing a connection also stops the TLS handshake",
        "net/tls_connection",
        "        self._is_paused = True\n        if self._is_settled:\n",
        "        self._is_paused = True\n        if True:\n",
        unseen=_WIRE,
    ),
    bug(
        "O19a",
        "new certificates are not detected",
        "net/tls",
        "        if stamp == self._stamp:\n",
        "        if True:\n",
        unseen=_WIRE,
    ),
    bug(
        "O19b",
        "new certificates are read, but not used",
        "net/tls",
        "        self._server = self._client = None\n",
        "",
        unseen=_WIRE,
    ),
    bug(
        "O19c",
        "a key that does not match the certificate is accepted",
        "net/certificates",
        "        if _public(certificate.public_key()) == _public(key.public_key()):\n",
        "        if True:\n",
        unseen=_WIRE,
    ),
    bug(
        "O19d",
        "a certificate that OpenSSL rejects is used, and all connections fail",
        "net/tls",
        "            server_context(found, self._protocols)\n",
        "            pass\n",
        unseen=_WIRE,
    ),
)
