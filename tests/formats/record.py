#!/usr/bin/env python3
"""`record.py BINARY [VERSION]` runs a release through each scene, and prints the keys that it leaves.

It needs valkey-server on the path, redis-py and Debian's libfaketime. README.md describes the output.
VERSION is for a binary that reports another, as that of 0.2.0 does.
"""

import glob
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import redis

BINARY = sys.argv[1]
RELEASE = sys.argv[2] if sys.argv[2:] else subprocess.check_output([BINARY, "--version"], text=True).split()[1]
VERSION = tuple(map(int, RELEASE.split(".")[:2]))
HOUR = 3_600_000
ENTER = "redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], ARGV[2])"
ENTER = f"if redis.call('exists', KEYS[1]) > redis.call('hexists', KEYS[1], ARGV[1]) then return 0 end {ENTER}"


def eventually(condition):
    deadline = time.monotonic() + 90
    while True:
        try:
            if result := condition():
                return result
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def free_ports(count):
    """Returns them in the order in which a membership record lists their addresses."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return sorted((it.getsockname()[1] for it in sockets), key=str)


class Process:
    """A server or a proxy, which is called with a command."""

    def __init__(self, scene, port, command, environment=None):
        self.port, self.address = port, f"127.0.0.1:{port}"
        environment = {**os.environ, **(environment or {})}
        folder = tempfile.mkdtemp(dir=scene.folder)
        self.process = subprocess.Popen(map(str, command), cwd=folder, env=environment, stdout=subprocess.DEVNULL)
        scene.callback(self.kill)
        self.client = redis.Redis("127.0.0.1", port, protocol=2)
        self.client.response_callbacks.clear()
        eventually(lambda: self("INFO", "redlock") is not None)

    def __call__(self, *words):
        return self.client.execute_command(*words)

    def info(self, section, field):
        return re.search(rf"^{field}:(\S+)", self("INFO", section).decode(), re.M)[1]

    def await_voters(self, count):
        eventually(lambda: self.info("redlock", "primaries_voting") == str(count))

    def kill(self):
        self.process.kill()
        self.process.wait()


class Scene(ExitStack):
    """Three primaries and a fourth server, and the lines that are printed for them."""

    def __init__(self):
        super().__init__()
        self.folder = self.enter_context(tempfile.TemporaryDirectory())
        self.claims, self.commands = [], {}
        self.set_clocks(0)

    def set_clocks(self, step_s):
        """Fencing counters start from the servers' time. If that were past, the tests would not need the counters."""
        new = Path(self.folder, "new")
        new.write_text(f"+{50 * 365 * 86_400 + step_s}")
        new.replace(new.with_name("offset"))

    def start_servers(self, *arguments):
        environment = {
            "LD_PRELOAD": glob.glob("/usr/lib/*/faketime/libfaketime.so.1")[0],
            "FAKETIME_TIMESTAMP_FILE": f"{self.folder}/offset",
            "FAKETIME_NO_CACHE": "1",
            "DONT_FAKE_MONOTONIC": "1",
        }

        def start(port, bus_port):
            command = ["valkey-server", "--bind", "127.0.0.1", "--port", port, "--cluster-port", bus_port, "--save", ""]
            return Process(self, port, [*command, *arguments], environment)

        ports = free_ports(8)
        self.bus_ports = ports[4:]
        self.servers = [start(*pair) for pair in zip(ports[:4], self.bus_ports)]
        self.runs = [server.info("server", "run_id") for server in self.servers]

    def start_proxy(self, *arguments, primaries=None, voters=3, **settings):
        primaries = [server.address for server in self.servers[:3]] if primaries is None else primaries
        settings = {"new_set": "at_once", "max_ttl_ms": HOUR, "node_timeout_ms": 4000, **settings}
        [port] = free_ports(1)
        command = [BINARY, "--listen", f"127.0.0.1:{port}", "--set", "silence_timeout_ms=60000", *arguments]
        command += [word for primary in primaries for word in ("--primary", primary)]
        command += [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        proxy = Process(self, port, command)
        proxy.await_voters(voters)
        return proxy

    def hold(self, proxy, kind, key, *options):
        token, _, *fence = proxy("RLOCK", key, HOUR, *options)
        self.claims.append(f"{kind} {key} {token.decode()}")
        self.claims += [f"fence {key} {number}" for number in fence]
        return token

    def hold_every_kind(self, proxy):
        self.hold(proxy, "exclusive", "plain")
        self.hold(proxy, "exclusive", "owned", "OWNER", "worker-7")
        self.hold(proxy, "exclusive", "session", "SESSION")
        for _ in range(3):
            proxy("RUNLOCK", "fenced", proxy("RLOCK", "fenced", HOUR, "FENCE")[0])
        self.hold(proxy, "exclusive", "fenced", "FENCE")
        self.claims.append(f"several left,right {proxy('RMLOCK', 2, 'left', 'right', HOUR)[0].decode()}")
        if VERSION >= (0, 2):
            self.hold(proxy, "shared", "read", "SHARED")
            self.hold(proxy, "shared", "read", "SHARED", "OWNER", "worker-7")
            self.hold(proxy, "permit", "pool", "PERMITS", 2)
            self.hold(proxy, "permit", "pool", "PERMITS", 2, "OWNER", "worker-7")

    def lose_and_refill(self, proxy, index):
        self.servers[index]("FLUSHALL")
        eventually(lambda: proxy.info("redlock", "refills") == "1")
        proxy.await_voters(3)

    def dump(self, *numbers):
        for number in numbers:
            server = self.servers[number - 1]
            for key in server("KEYS", "*"):
                for command in self.commands_for(server, key):
                    self.commands.setdefault((key, command), []).append(str(number))

    def commands_for(self, server, key):
        name, ttl_ms, now_ms = quoted(key), server("PTTL", key), int(server("TIME")[0]) * 1000
        if server("TYPE", key) == b"zset":
            pairs = server("ZRANGE", key, 0, -1, "WITHSCORES")
            for token, score in zip(pairs[::2], pairs[1::2]):
                yield f"ZADD {name} <now+{rounded(int(float(score)) - now_ms - 1000)}> {quoted(token)}"
            yield f"PEXPIRE {name} {rounded(ttl_ms)}"
        elif server("TYPE", key) == b"hash":
            yield f"HSET {name} " + " ".join(relative(quoted(word), now_ms) for word in server("HGETALL", key))
            yield f"PEXPIRE {name} {rounded(ttl_ms)}"
        elif (value := server("GET", key)) is not None:
            value = relative(quoted(value), now_ms)
            for number, (other, run) in enumerate(zip(self.servers, self.runs), 1):
                value = value.replace(run, f"<run{number}>").replace(other.address, f"<address{number}>")
            if key.endswith(b":evicted"):
                value = value.replace(f' {server.info("stats", "evicted_keys")}"', ' <evicted>"')
            if key.endswith((b":seal", b":clock-report")):
                value = re.sub(r"\b\d{13}\b", lambda time: f"<now{int(time[0]) - now_ms - 1000:+}>", value)
            yield f"SET {name} {value}" + (f" PX {rounded(ttl_ms)}" if ttl_ms >= 0 else "")


def quoted(value):
    text = "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\<' else f"\\x{byte:02x}" for byte in value)
    return f'"{text}"' if " " in text else text


def relative(value, now_ms):
    """Replaces the expiry times of a shadow's entries."""
    if "redlock-proxy:shadow" not in value:
        return value
    return re.sub(r"(?<==)\d{13}\b", lambda time: f"<now+{rounded(int(time[0]) - now_ms - 1000)}>", value)


def rounded(time_ms):
    """Rounds up, so that the primaries' lines are equal and can be merged."""
    step = 60_000 if time_ms > 60_000 else 1000
    return -(-time_ms // step) * step


def apply(proxy):
    subprocess.run([BINARY, "primaries", "apply", proxy.address], check=True, stdout=sys.stderr)


def settle():
    """A reply needs only a quorum, and the last primary may be a moment behind."""
    time.sleep(1)


def locks(scene):
    """Every kind of lock, in a set that has lost a member and refilled another."""
    scene.start_servers(*(["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"] if VERSION >= (0, 6) else []))
    settings = {}
    if VERSION >= (0, 2):
        # A short ttl shortens the change.
        scene.start_proxy(primaries=[server.address for server in scene.servers], voters=4, max_ttl_ms=1000).kill()
        changing = scene.start_proxy(max_ttl_ms=1000)
        apply(changing)
        changing.kill()
        scene.servers[3]("FLUSHALL")
        settings = {"upstream": scene.servers[3].address, "adopt": "lock:*"}

    proxy = scene.start_proxy(**settings)
    if VERSION == (0, 3):
        # Only this release needs the command to store the raised ttl.
        apply(proxy)
    scene.hold_every_kind(proxy)
    if VERSION >= (0, 2):
        for key in ["lock:taken", "lock:renewed"]:
            assert proxy("SET", key, "me", "NX", "PX", HOUR)
            scene.claims.append(f"string {key} me")
        assert proxy("PEXPIRE", "lock:renewed", HOUR)
    if VERSION >= (0, 6):
        for _ in range(2):
            assert proxy("EVAL", ENTER, 1, "lock:entered", "me", HOUR) is None
        scene.claims.append("hash lock:entered me")
    if VERSION >= (0, 3):
        settle()
        scene.lose_and_refill(proxy, 2)
    if VERSION >= (0, 8):
        # The proxy takes this short form of 127.0.0.1 for a host name.
        by_name = [f"{{address: '127.1:{it.port}', name: '{it.address}'}}" for it in scene.servers[:3]]
        scene.start_proxy(primaries=by_name)
    settle()
    scene.dump(1, 2, 3)


def cluster(scene):
    """Hash slots of a cluster are the primaries."""
    scene.start_servers("--cluster-enabled", "yes")
    masters = scene.servers[:3]
    for index, server in enumerate(masters):
        server("CLUSTER", "ADDSLOTSRANGE", 16384 * index // 3, 16384 * (index + 1) // 3 - 1)
        server("CLUSTER", "MEET", "127.0.0.1", masters[0].port, scene.bus_ports[0])
    eventually(lambda: all(b"cluster_state:ok" in server("CLUSTER", "INFO") for server in masters))
    scene.hold_every_kind(scene.start_proxy("--cluster", masters[0].address, primaries=[]))
    settle()
    scene.dump(1, 2, 3)


def veto(scene):
    """A proxy has `refill: off`."""
    scene.start_servers()
    scene.hold(scene.start_proxy(refill="off"), "exclusive", "plain")
    eventually(lambda: all(server("EXISTS", "redlock-proxy:no-refill") for server in scene.servers[:3]))
    scene.dump(1, 2, 3)


def grace(scene):
    """A majority has lost its data, and one of two holders has reclaimed its lock."""
    scene.start_servers()
    proxy = scene.start_proxy()
    token = scene.hold(proxy, "exclusive", "reclaimed")
    scene.hold(proxy, "exclusive", "unclaimed")
    settle()
    proxy.process.send_signal(signal.SIGSTOP)
    for server in scene.servers[:2]:
        server("FLUSHALL")
    proxy.process.send_signal(signal.SIGCONT)
    proxy.await_voters(1)
    eventually(lambda: proxy("REXTEND", "reclaimed", token, HOUR, "WITHIN", 60_000))
    time.sleep(3)
    scene.dump(1, 2, 3)


def blocker(scene):
    """The sources of a refill have different holders of one key."""
    scene.start_servers()
    proxy = scene.start_proxy()
    rival = proxy("RLOCK", "disputed", HOUR)[0]
    proxy("RUNLOCK", "disputed", rival)
    scene.hold(proxy, "exclusive", "disputed")
    settle()
    scene.servers[2]("SET", "disputed", rival, "PX", HOUR)
    scene.lose_and_refill(proxy, 0)
    scene.dump(1, 2, 3)


def evictions(scene):
    """The third primary has evicted a lock, and has been refilled."""
    scene.start_servers("--maxmemory", "1gb", "--maxmemory-policy", "volatile-ttl")
    proxy = scene.start_proxy()
    scene.hold(proxy, "exclusive", "plain")
    settle()

    server = scene.servers[2]
    proxy.process.send_signal(signal.SIGSTOP)
    server("CONFIG", "SET", "maxmemory", 1)
    eventually(lambda: not server("EXISTS", "plain"))
    server("CONFIG", "SET", "maxmemory", "1gb")
    proxy.process.send_signal(signal.SIGCONT)
    eventually(lambda: proxy.info("redlock", "refills") == "1")
    proxy.await_voters(3)
    scene.dump(1, 2, 3)


def repair(scene):
    """A renewal has begun to put a lock back on a primary."""
    scene.start_servers()
    proxy = scene.start_proxy()
    token = scene.hold(proxy, "exclusive", "repaired")
    settle()
    scene.servers[2]("DEL", "repaired")
    eventually(lambda: proxy("REXTEND", "repaired", token, HOUR) and scene.servers[2]("KEYS", "redlock-proxy:repair:*"))
    scene.dump(1, 2, 3)


def tombstones(scene):
    """Slow releases have missed the third primary."""
    scene.start_servers()
    proxy = scene.start_proxy(upstream=scene.servers[3].address, adopt="lock:*")
    token = scene.hold(proxy, "exclusive", "plain")
    if VERSION >= (0, 9):
        assert proxy("SET", "lock:ended", "me", "NX", "PX", HOUR)
        scene.claims.append("string lock:ended me")
    settle()
    scene.dump(3)
    scene.servers[2].kill()
    proxy.await_voters(2)

    if VERSION >= (0, 9):
        assert proxy("DEL", "lock:ended")
    slow = scene.servers[1].process
    slow.send_signal(signal.SIGSTOP)
    threading.Timer(1, slow.send_signal, [signal.SIGCONT]).start()
    assert proxy("RUNLOCK", "plain", token)
    scene.dump(1, 2)


def seals(scene):
    """The primaries sync every write, and the proxy has `trust_disk`."""
    scene.start_servers("--appendonly", "yes", "--appendfsync", "always")
    scene.hold(scene.start_proxy(trust_disk="on"), "exclusive", "plain")
    eventually(lambda: all(b" log " in (server("GET", "redlock-proxy:seal") or b"") for server in scene.servers[:3]))
    settle()
    scene.dump(1, 2, 3)


def clock_step(scene):
    """All clocks have stepped forward by a second."""
    scene.start_servers()
    proxy = scene.start_proxy()
    scene.hold(proxy, "exclusive", "plain")
    settle()

    proxy.process.send_signal(signal.SIGSTOP)
    scene.set_clocks(1)
    proxy.process.send_signal(signal.SIGCONT)
    eventually(lambda: all(server("EXISTS", "redlock-proxy:repair:clock-step") for server in scene.servers[:3]))
    scene.dump(1, 2, 3)


def switch(scene):
    """A pending pattern has been switched. The fourth server is the upstream."""
    scene.start_servers("--databases", 1)
    proxy = scene.start_proxy(upstream=scene.servers[3].address, adopt_pending="lock:*")
    assert proxy("SET", "lock:before", "me", "NX", "PX", HOUR) and proxy("DEL", "lock:before")
    command = [BINARY, "adopt", "switch", "lock:*", "--yes", "--via", proxy.address]
    subprocess.run(command, check=True, stdout=sys.stderr)
    assert proxy("SET", "lock:moved", "me", "NX", "PX", HOUR)
    scene.claims.append("string lock:moved me")
    settle()
    scene.dump(1, 2, 3, 4)


def shadows(scene):
    """Adopted locks have shadows on the upstream, which was once a primary, and their pattern has its flags."""
    scene.start_servers()
    upstream = scene.servers[3]
    upstream("SET", "redlock-proxy:marker", "left by another set")
    proxy = scene.start_proxy(upstream=upstream.address, adopt="lock:*")
    eventually(lambda: all(server("KEYS", "*:echo:*") for server in scene.servers[:3]))
    assert proxy("SET", "lock:taken", "me", "NX", "PX", HOUR)
    for _ in range(2):
        assert proxy("EVAL", ENTER, 1, "lock:entered", "me", HOUR) is None
    scene.claims += ["string lock:taken me", "hash lock:entered me"]
    time.sleep(0.2)
    scene.dump(1, 2, 3, 4)


def auxiliary(scene):
    """A step of a job holds its turn, and a ShedLock task its second lock."""
    scene.start_servers()
    proxy = scene.start_proxy()
    job = [BINARY, "run", "--via", proxy.address, "--ttl", "50m", "--owner", "ci", "deploy", "--"] * 2
    outer = subprocess.Popen([*job, "cat"], stdin=subprocess.PIPE)
    for key in ["deploy", "deploy#nested"]:
        token = eventually(lambda key=key: scene.servers[0]("GET", key))
        scene.claims.append(f"exclusive {key} {token.decode()}")
    for key in ["shedlock:report", "shedlock:report#running"]:
        scene.hold(proxy, "exclusive", key, "OWNER", "worker-7")
    settle()
    scene.dump(1, 2, 3)
    outer.communicate()


def lowering(scene):
    """`max_ttl_ms` is being lowered from two hours to one."""
    scene.start_servers()
    scene.start_proxy(max_ttl_ms=2 * HOUR).kill()
    proxy = scene.start_proxy()
    scene.hold(proxy, "exclusive", "plain")
    subprocess.run([BINARY, "primaries", "lower-max-ttl", "--via", proxy.address], check=True, stdout=sys.stderr)
    eventually(lambda: all(b">" in server("GET", "redlock-proxy:marker") for server in scene.servers[:3]))
    scene.dump(1, 2, 3)


# Each scene, and the first release that has it.
SCENES = [
    (locks, (0, 1)),
    (cluster, (0, 4)),
    (veto, (0, 4)),
    (grace, (0, 5)),
    (blocker, (0, 5)),
    (evictions, (0, 5)),
    (repair, (0, 5)),
    (tombstones, (0, 6)),
    (seals, (0, 6)),
    (clock_step, (0, 7)),
    (switch, (0, 7)),
    (shadows, (0, 10)),
    (auxiliary, (0, 10)),
    (lowering, (0, 10)),
]

# The scenes that later releases cannot play, and the first of those releases.
REMOVED = {switch: (0, 11)}

print(f"# The keys that redlock-proxy {RELEASE} has stored, as printed by record.py. Never edit this file.")
for play, first in SCENES:
    if VERSION >= first and not (play in REMOVED and VERSION >= REMOVED[play]):
        with Scene() as scene:
            play(scene)
        print(f"\nscene {play.__name__}", *scene.claims, sep="\n")
        # A sorted set's expiry follows its members.
        for key, command in sorted(scene.commands, key=lambda it: (it[0], it[1].startswith("PEXPIRE"))):
            print("".join(scene.commands[key, command]).ljust(3), command)
