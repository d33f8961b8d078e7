"""What one recipe is tried on: three primaries, an upstream, and the hosts `a` and `b`.

A host is a network namespace with a proxy on 127.0.0.1:6379, so the page's code runs unchanged. The servers are
reached by Unix sockets. Jobs write to one journal, and end when the test lets them.
"""

import contextlib
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import redis

HERE = Path(__file__).resolve().parent
MARKED = r"<!-- run: no, tests/interop/recipes runs it as (\S+) -->\n```\w*\n(.*?)```"
BLOCKS = dict(re.findall(MARKED, (HERE / "../../../docs/recipes.md").read_text("utf-8"), re.S))
UNUSED = set(BLOCKS)

# A timeout that only guards against hangs.
PATIENCE_S = 150

NOTE = 'echo "$APP $*" >>../journal'
JOB = """./note begins
until [ -s "../$APP.status" ]; do sleep 0.5; done
./note ends
exit "$(cat "../$APP.status")"
"""


def block(name):
    UNUSED.discard(name)
    return BLOCKS[name]


def until(what, is_so):
    give_up = time.monotonic() + PATIENCE_S
    while True:
        try:
            if is_so():
                return
        except redis.ConnectionError:
            pass  # It is still starting.
        assert time.monotonic() < give_up, f"waited in vain until {what}"
        time.sleep(0.2)


def client(path):
    return redis.Redis(unix_socket_path=str(path), decode_responses=True, protocol=3, socket_timeout=PATIENCE_S)


def signal_tree(pid: int, number: signal.Signals) -> None:
    """Signals a process, and then its descendants."""
    # A descendant may exit meanwhile.
    with contextlib.suppress(ProcessLookupError, FileNotFoundError):
        os.kill(pid, number)
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                signal_tree(int(child), number)


class World:
    def __init__(self, folder):
        self.folder, self.processes, self.hosts, self.proxies, self.servers = folder, {}, {}, {}, {}
        (folder / "journal").touch()
        (folder / "output").touch()

    def open(self):
        for name in ("1", "2", "3", "upstream"):
            self.spawn(name, ["redis-server", "--port", "0", "--unixsocket", f"{name}.sock", "--save", "", "--loglevel", "warning"])
            self.servers[name] = client(self.folder / f"{name}.sock")
            until(f"server {name} answers", self.servers[name].ping)
        primaries = ", ".join(f'"unix:{self.folder}/{name}.sock"' for name in "123")
        (self.folder / "proxy.yaml").write_text(
            f"primaries: [{primaries}]\nupstream: unix:{self.folder}/upstream.sock\nnew_set: at_once\n"
            # One recipe reaches its proxies at addresses other than loopback.
            "auth: {allow_anonymous: true}\n"
            # Long timeouts, so that a busy machine does not fail a recipe.
            "node_timeout_ms: 5000\nsilence_timeout_ms: 20000\nlog: {level: warn}\n"
        )
        for host in "ab":
            (self.folder / host).mkdir()
            script = f"ip link set lo up && touch {host}/up && exec sleep infinity"
            self.hosts[host] = self.spawn(f"host-{host}", ["unshare", "--net", "sh", "-c", script])
            until(f"{host} is up", (self.folder / host / "up").exists)
            self.proxies[host] = self.start_proxy(f"{host}-proxy", "127.0.0.1:6379")
        self.install("note", NOTE)
        self.install("job")

    def close(self):
        for process in self.processes.values():
            process.kill()

    def spawn(self, app, command, folder="."):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("REDLOCK_PROXY_")}
        with open(self.folder / "output", "a") as output:
            self.processes[app] = subprocess.Popen(
                command, cwd=self.folder / folder, env={**inherited, "APP": app}, stdout=output, stderr=output
            )
        return self.processes[app]

    def start(self, app, code, interpreter="sh"):
        """Runs `code` on the host named by the first letter of `app`."""
        host = app[0]
        return self.spawn(app, ["nsenter", "--net", f"--target={self.hosts[host].pid}", interpreter, "-c", code], host)

    def start_python(self, app, code, call):
        self.start(app, f"{block('head.py')}\n{code}\nfrom os import system\n{call}", "python")

    def start_proxy(self, app, address):
        path = self.folder / f"{app}.sock"
        self.start(app, f"exec redlock-proxy --config ../proxy.yaml --listen {address} --listen unix:{path}")
        proxy = client(path)
        until(f"all vote at {app}", lambda: proxy.info("redlock")["primaries_voting"] == 3)
        return proxy

    def install(self, name, script=JOB):
        """Gives both hosts this program."""
        for host in self.hosts:
            # By another process: a file that this one has open for writing while a thread forks cannot be executed.
            command = ["sh", "-c", 'cat >"$0" && chmod +x "$0"', self.folder / host / name]
            subprocess.run(command, input=f"#!/bin/sh\n{script}\n", text=True, check=True)

    def journal(self):
        return (self.folder / "journal").read_text().splitlines()

    def sees(self, line):
        until(line, lambda: line in self.journal())

    def expect(self, *lines):
        assert self.journal() == list(lines), f"the journal should be {lines}"

    def let_end(self, app, status=0):
        (self.folder / f"{app}.status").write_text(str(status))

    def exits(self, app, status=0):
        found = self.processes[app].wait(PATIENCE_S)
        assert found == status, f"{app} exits with {found}, not {status}"

    def finish(self, app, status=0):
        self.let_end(app, status)
        self.exits(app, status)

    def inspect(self, key):
        return self.proxies["b"].execute_command("RINSPECT", key)

    def held(self):
        return self.proxies["b"].execute_command("RLOCKS")

    def break_lock(self, key):
        assert self.proxies["b"].execute_command("RBREAK", key, self.inspect(key)["holder"]) == 1

    def kept_out(self, host):
        """Waits until a client on this host is queued for a lock, or was refused one."""
        counters = ("waiters", "rlock_refused")
        until(f"{host} is kept out", lambda: any(map(self.proxies[host].info("redlock").get, counters)))

    def outlast(self):
        """Every lock that is held now has the same holder when more than its ttl has passed."""

        def holders(locks):
            return {(lock["key"], lock["holder"]) for lock in locks}

        began, before = time.monotonic(), self.held()
        assert before, "no lock is held"
        ttl_ms = 0
        # The largest remaining time that is observed is the ttl, less up to one polling interval.
        while time.monotonic() - began < ttl_ms / 1000 + 2 or not ttl_ms:
            time.sleep(1)
            now = self.held()
            assert holders(now) == holders(before), "a lock has ended or changed hands"
            ttl_ms = max(ttl_ms, *(lock["ttl"] for lock in now))
