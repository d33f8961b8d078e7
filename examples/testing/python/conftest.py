import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from redlock_proxy import Client


@dataclass
class Proxy:
    process: subprocess.Popen[str]
    address: str

    def break_lock(self, key: str) -> None:
        subprocess.run(["redlock-proxy", "break", "--yes", "--via", self.address, key], check=True)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()


@pytest.fixture
def proxy() -> Iterator[Proxy]:
    command = ["redlock-proxy", "dev", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        address = next(line.split()[1] for line in process.stdout or () if line.startswith("  listening "))
        yield (proxy := Proxy(process, address))
        proxy.stop()


@pytest.fixture
def locks(proxy: Proxy) -> Iterator[Client]:
    yield (client := Client(proxy.address))
    client.close()
