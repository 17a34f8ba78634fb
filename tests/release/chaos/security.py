"""TLS and authentication for a run: mutual TLS with its own authority, and a user for all requests."""

import ssl
from pathlib import Path

from hraft.auth.users import edit_users, hash_token, new_token
from hraft.cli.security.certs import make_authority, sign_client, sign_node
from hraft.kv.users import User


class Security:
    """Certificates in a folder, created with `hraft certs`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        authority, client = make_authority(str(folder)), sign_client(str(folder), "client")
        self._authority = authority.certificate
        #: The TLS arguments of hraft's Python clients.
        self.client_options = {"cacert": str(authority.certificate), "cert": str(client.certificate), "key": str(client.key)}
        self.context = ssl.create_default_context(cafile=self._authority)
        self.context.load_cert_chain(client.certificate, client.key)

    def options(self, name: str, host: str) -> list[str]:
        """Return the options of a node with this host name: HTTPS and TLS between nodes, both with client certificates."""
        files = self._folder / f"{name}.pem"
        if not files.exists():
            # The relays of the Python clients listen on loopback.
            sign_node(str(self._folder), name, sorted({host, "127.0.0.1"}))
        key = files.with_name(f"{name}-key.pem")
        return [f"--cert={files}", f"--key={key}", f"--cacert={self._authority}", f"--client-cacert={self._authority}"]


class Users:
    """A single user with a token, which all clients and joining nodes use."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        token, self._file, self._secret = new_token(), folder / "users", folder / "secret"
        edit_users(str(self._file), lambda users: users.update(chaos=User("chaos", "admin", tokens=(hash_token(token),))))
        self._secret.touch(0o600)
        self._secret.write_text(token)
        self.token = token
        self.headers = {"Authorization": f"Bearer {token}"}

    def options(self) -> list[str]:
        """Return the options for every node."""
        return ["--auth", f"file:{self._file}", "--join-auth", str(self._secret)]
