"""Finds the addresses, the CA and the API key of a cluster, by the same rules as the `docent` command."""

import ipaddress
import os
import re
import ssl
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

_DEFAULT_NODE = "127.0.0.1:7501"
_HTTPS_PORT = 443
_KEY_PATTERN = re.compile(r"[\x21-\x7e]+")
_COLLECTION_PATTERN = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")


@dataclass(frozen=True)
class NodeAddress:
    """Where a node is. `host` is a name or an IP address, without the brackets of IPv6."""

    scheme: str
    host: str
    port: int

    @property
    def authority(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"


@dataclass(frozen=True)
class ConnectionSettings:
    """How to reach one cluster."""

    addresses: list[NodeAddress]
    tls_context: ssl.SSLContext
    api_key: str | None = field(repr=False)
    # The certificates of `tls_context` for gRPC, which cannot use that context. `None` stands for the system's CAs.
    ca_pem: bytes | None
    collection: str | None

    @property
    def headers(self) -> dict[str, str]:
        """The HTTP headers, or the gRPC metadata, that say who calls and in which collection."""
        headers = {}
        if self.api_key is not None:
            headers["authorization"] = f"Bearer {self.api_key}"
        if self.collection is not None:
            headers["docent-collection"] = self.collection
        return headers


@dataclass(frozen=True)
class _Profile:
    """A profile that `docent profile set` has stored. `ca` is text in PEM format."""

    nodes: Sequence[str] = (_DEFAULT_NODE,)
    ca: str | None = None
    key: str | None = field(default=None, repr=False)


def resolve_settings(
    nodes: str | Sequence[str] | None,
    api_key: str | None,
    ca_file: str | os.PathLike[str] | None,
    profile: str | None,
    collection: str | None = None,
) -> ConnectionSettings:
    """Takes each setting from its argument, or else from its environment variable, or else from the named profile."""
    profile_name = profile or os.environ.get("DOCENT_PROFILE")
    stored = _read_profile(profile_name) if profile_name else _Profile()
    ca_file = ca_file or os.environ.get("DOCENT_CA_FILE") or None
    if api_key is None:
        api_key = os.environ.get("DOCENT_KEY") or None
    if nodes is None:
        nodes = os.environ.get("DOCENT_NODES")
    if nodes is None:
        nodes = stored.nodes
        # Other addresses may belong to another cluster, so they never get the profile's key.
        api_key = stored.key if api_key is None else api_key

    texts = nodes.split(",") if isinstance(nodes, str) else nodes
    if not texts:
        raise ValueError("give the address of at least one node")
    has_ca = ca_file is not None or stored.ca is not None
    addresses = list(dict.fromkeys(_parse_address(text.strip(), has_ca) for text in texts))

    if api_key is not None:
        api_key = api_key.strip()
        if not _KEY_PATTERN.fullmatch(api_key):
            raise ValueError("this is not an API key, which is one word of printable ASCII characters")
    if collection is None:
        collection = os.environ.get("DOCENT_COLLECTION") or None
    if collection is not None and not _COLLECTION_PATTERN.fullmatch(collection):
        raise ValueError("a collection's name has 1 to 63 of a-z, 0-9, - and _, and starts with a letter or digit")
    tls_context = _create_tls_context(addresses, ca_file, stored.ca)
    ca_pem = stored.ca.encode() if stored.ca else None
    if ca_file is not None:
        ca_pem = Path(ca_file).read_bytes()
    return ConnectionSettings(addresses, tls_context, api_key, ca_pem, collection)


def _read_profile(name: str) -> _Profile:
    config_dir = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    if not config_dir.is_absolute():
        config_dir = Path.home() / ".config"
    path = config_dir / "docent" / "profiles.toml"
    profiles = tomllib.loads(path.read_text(encoding="utf-8")).get("profiles", {}) if path.is_file() else {}
    if name not in profiles:
        raise ValueError(f"{path} has no profile {name!r}; create it with `docent profile set`")
    profile = profiles[name]
    return _Profile(profile["nodes"], profile.get("ca"), profile.get("key"))


def _parse_address(address: str, has_ca: bool) -> NodeAddress:
    """Parses the address of a node. Without a scheme, it uses TLS unless the host is loopback and no CA is given."""
    has_scheme = "://" in address
    # The address is not quoted, because one with `@` holds a password.
    malformed = ValueError("a node's address must be HOST:PORT, http://HOST:PORT or https://HOST[:PORT]")
    try:
        parts = urlsplit(address if has_scheme else f"//{address}")
        port = parts.port
    except ValueError:
        raise malformed from None
    has_extras = "@" in parts.netloc or parts.path.strip("/") or parts.query or parts.fragment
    if not parts.hostname or not address.isascii() or has_extras or parts.scheme not in ("", "http", "https"):
        raise malformed
    if port is None and parts.scheme != "https":
        raise malformed

    default_scheme = "https" if has_ca or not _is_loopback(parts.hostname) else "http"
    return NodeAddress(parts.scheme or default_scheme, parts.hostname, _HTTPS_PORT if port is None else port)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _create_tls_context(
    addresses: list[NodeAddress], ca_file: str | os.PathLike[str] | None, profile_ca: str | None
) -> ssl.SSLContext:
    if ca_file is not None:
        try:
            return ssl.create_default_context(cafile=ca_file)
        except OSError as error:
            raise ValueError(f"cannot read CA certificates from {ca_file}: {error}") from error
    if any(address.scheme == "https" for address in addresses):
        return ssl.create_default_context(cadata=profile_ca)
    # No connection will use this context, and loading the system's CAs is slow.
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
