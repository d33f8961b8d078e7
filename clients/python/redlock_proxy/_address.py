"""The addresses of REDLOCK_PROXY_URL, of which redis-py knows only some."""

import os
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from redis.asyncio.connection import SSLConnection, parse_url

_TLS_FILES = {"ca_file": "ssl_ca_certs", "cert_file": "ssl_certfile", "key_file": "ssl_keyfile"}
_TLS_FILE_PARAMETER = re.compile(rf"[?&]({'|'.join(_TLS_FILES)})=[^&]*")


def parse_address(address: str) -> dict[str, Any]:
    """Returns the options of a redis-py connection. Any URL of redis-py keeps its meaning."""
    url = address.strip()
    if re.match(r"unix:/[^/]", url):
        url = "unix://" + quote(url.removeprefix("unix:"))
    elif re.fullmatch(r"[^/@]+:\d+", url):
        url = "redis://" + url

    if not url.startswith("rediss://"):
        return dict(parse_url(url))

    # redis-py would take a plus sign in a path for a space, as in a form.
    url = _TLS_FILE_PARAMETER.sub(lambda found: found[0].replace("+", "%2B"), url)
    options: dict[str, Any] = dict(parse_url(url))

    # redis-py would report a missing file as a failed connection, which is retried.
    for name in _TLS_FILES.keys() & options.keys():
        if not os.access(options[name], os.R_OK):
            raise ValueError(f"cannot read the {name} {options[name]}")
    if "server_name" in options:
        options["connection_class"] = _NamedConnection
    return {_TLS_FILES.get(name, name): value for name, value in options.items()}


class _NamedConnection(SSLConnection):
    """Expects `server_name` in the certificate, for which redis-py has no option."""

    def __init__(self, server_name: str, **options: Any) -> None:
        super().__init__(**options)
        self._server_name = server_name

    def _connection_arguments(self) -> Mapping[str, Any]:
        return {**super()._connection_arguments(), "server_hostname": self._server_name}
