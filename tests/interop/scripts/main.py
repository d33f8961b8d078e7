"""The scripts of table.txt, in their libraries' own words, on one real server and on adopted keys: same reply, same key afterwards,
and both as the table says. Those that the table calls `never` are refused, and change nothing, wherever they would differ.

The texts are their authors', so they are read out of the packages. Nothing else of a package is used, and a text counts only if it
has the table's SHA-1.
"""

import hashlib
import os
import pickle
import re
import subprocess
import tarfile
import textwrap
import zipfile
from pathlib import Path

from client import Client, ServerError

NPM = """redlock@3.1.2 redlock@4.0.0 redlock@4.1.0 redlock@4.2.0 redlock@5.0.0-beta.2 @sesamecare-oss/redlock@1.4.0
    redlock-universal@0.8.5 redis-semaphore@5.8.0 @medusajs/locking-redis@2.21.2"""
PYPI = "redis==5.2.1 redis==8.2.1 pottery==3.0.1 celery-redbeat==2.4.2 python-redis-lock==4.0.1 rq==3.1.0"
GO = """github.com/bsm/redislock@v0.3.0 github.com/bsm/redislock@v0.9.4 github.com/bsm/redislock@v0.10.0
    github.com/go-redsync/redsync/v4@v4.10.0 github.com/go-redsync/redsync/v4@v4.15.0"""
MAVEN = "org.redisson:redisson:4.7.0"
CRATES = "rslock@0.7.3 redlock@2.0.0"
# Folders of this repository, whose lock files name the packages.
JAVA = ["tests/interop/locks/java", "tests/peers/redisson"]
PYTHON = {"tests/peers/aioredlock": "aioredlock", "tests/peers/redlock-py": "redlock"}
# The number of the table's scripts that these packages contain.
FOUND = 133

ROOT = Path("../../..").resolve()
BUILD = Path("build").resolve()
STATE = os.environ["LOCK_STATE"]
KEY = "adopted:scripts"
# Whole thousands of seconds, so that the time which passes can be rounded away.
ARGUMENTS = {"value": "me", "same": "me", "ttl_ms": 2_000_000, "ttl_s": 2_000, "channel": "freed", "_": 2}
CHOICES = [{"adds": 0, "new": "yes", "least_ms": 5}, {"adds": 1, "new": "no", "least_ms": 9_000_000}]


def output(*command):
    return subprocess.run(command, cwd=BUILD, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def packages():
    """Archives and source files."""
    BUILD.mkdir(exist_ok=True)
    complete = BUILD / "complete"
    if not complete.exists() or complete.read_text() != NPM + PYPI + MAVEN:
        output("npm", "pack", "--silent", "--ignore-scripts", *NPM.split())
        output("mvn", "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy", f"-Dartifact={MAVEN}", f"-DoutputDirectory={BUILD}")
        output(ROOT / "scripts/venv", ROOT / "tests/peers/aioredlock")
        for name in PYPI.split():
            output(ROOT / "tests/peers/aioredlock/.venv/bin/python", "-m", "pip", "download", "--no-deps", "--only-binary=:all:", name)
        complete.write_text(NPM + PYPI + MAVEN)
    yield from BUILD.iterdir()
    for name in GO.split():
        yield Path(re.search(r'"Zip": "(.*)"', output("go", "mod", "download", "-json", name))[1])
    for name in CRATES.split():
        output("cargo", "info", "--quiet", name)
        yield from Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")).glob(f"registry/cache/*/{name.replace('@', '-')}.crate")
    for folder in JAVA:
        for entry in map(Path, output(ROOT / "scripts/java-classpath", ROOT / folder).split(":")):
            yield from (jar for jar in entry.parent.glob(entry.name) if "redis" in jar.name and jar.is_file())
    for folder, name in PYTHON.items():
        output(ROOT / "scripts/venv", ROOT / folder)
        yield from (ROOT / folder).glob(f".venv/lib/*/site-packages/{name}/*.py")


def files(package):
    if package.suffix in (".zip", ".whl", ".jar"):
        with zipfile.ZipFile(package) as archive:
            yield from map(archive.read, archive.namelist())
    elif package.suffix in (".tgz", ".crate"):
        with tarfile.open(package) as archive:
            yield from (archive.extractfile(member).read() for member in archive if member.isfile())
    else:
        yield package.read_bytes()


def literals(file):
    """Yields every possible string literal in a file, in any of these languages."""
    if file.startswith(b"\xca\xfe\xba\xbe"):
        # A constant of a Java class: a tag, two bytes of length, the text.
        for tag in re.finditer(rb"\x01(?=([\x00-\x20].)[ -~\s]{20})", file, re.DOTALL):
            yield file[tag.end() + 2 : tag.end() + 2 + int.from_bytes(tag[1], "big")].decode("latin-1")
        return
    source = file.decode("latin-1")
    named = dict(re.findall(r"(\w+) = `([^`]*)`", source))
    for quote in ("`", '"""', "'''", '"', "'", '#"|"#', r"\Z"):
        for text in re.split(quote, source):
            if "redis." in text:
                text = re.sub(r"\$\{(\w+)\}", lambda name: named.get(name[1], ""), text)
                # aioredlock sends its lines without their indentation.
                yield from (text, text.strip(), textwrap.dedent(text), re.sub(r"(?m)^\s+", "", text).strip())


def rounded(reply):
    if isinstance(reply, list):
        return [rounded(part) for part in reply]
    return round(reply, -6 if reply > 500_000 else -3) if isinstance(reply, int) and reply > 500 else reply


def outcome(server, text, keys, arguments, holder):
    """The reply, and the value and the seconds that the key has afterwards."""
    # Scripts that select a database are told this one.
    server.call("SELECT", ARGUMENTS["_"])
    # The first DEL may only remove what the direct run has left on the upstream.
    for key in keys * 2:
        server.call("DEL", key)
    try:
        if holder:
            server.call("SET", KEY, holder, "NX", "EX", 1_000)
        reply = server.call("EVAL", text, len(keys), *keys, *arguments)
    except ServerError as error:
        reply = "!" + re.sub("^ERR | script: .*", "", str(error))
    return rounded([reply, *server.call("MGET", KEY), server.call("TTL", KEY)])


def said(word, holder):
    """The reply that a word of the table stands for."""
    if word.startswith("["):
        return [said(part, holder) for part in word[1:-1].split(":")]
    words = {"nil": None, "value": holder, "pttl": 1_000_000, "ttl": 1_000, "key": KEY.encode()}
    return int(word) if word.lstrip("-").isdigit() else words.get(word, word)


def compare(text, form, direct, adopted):
    (deed, *names), replies = (part.split() for part in form.partition("->")[::2])
    for holder in (None, b"me", b"you"):
        if deed == "never":
            request = text, [KEY] + [f"{KEY}:{number}" for number in range(5)], ["me"] + [2_000_000] * 6, holder
            found = outcome(adopted, *request)
            is_refused = "`adopt`" in str(found[0])
            expected = [found[0], holder, 1_000 if holder else -2] if is_refused else outcome(direct, *request)
            assert found == expected, (holder, found, expected)
            continue
        for choice in CHOICES:
            request = text, [KEY], [(ARGUMENTS | choice)[name] for name in names], holder
            found, expected = outcome(adopted, *request), outcome(direct, *request)
            assert found == expected, (holder, found, expected)
            if choice is CHOICES[0] and replies:
                free = 0 if deed in ("acquire", "hold") else 2
                place = {None: free, b"me": deed == "acquire", b"you": "value" in names}[holder]
                assert found[0] == said(replies[place], holder), (holder, found, form)


def extract() -> list[bytes]:
    """The first run reads the packages, and keeps their scripts for the runs in the other states."""
    kept = Path("target/texts")
    if STATE == "Adopted":
        sources = (file for package in packages() for file in files(package) if b"KEYS" in file)
        kept.parent.mkdir(exist_ok=True)
        kept.write_bytes(pickle.dumps([text.encode("latin-1") for file in sources for text in literals(file)]))
    return pickle.loads(kept.read_bytes())


def main():
    texts = {hashlib.sha1(text).hexdigest(): text for text in extract()}
    table = re.findall(r"(?m)^(\w{40}) (.*) # (.*)", Path("table.txt").read_text())
    servers = [Client(int(os.environ[name])) for name in ("UPSTREAM_PORT", "ADOPTING_PORT")]
    for digest, form, library in table:
        print(library if digest in texts else f"no text: {library}")
        if digest in texts:
            compare(texts[digest], form, *servers)
    found = sum(digest in texts for digest, *_ in table)
    assert found >= FOUND, f"only {found} texts were found"
    print(f"{found} of {len(table)} scripts in their own words")


if __name__ == "__main__":
    main()
