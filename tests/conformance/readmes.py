"""Follows the packages' READMEs: each way to install in a new folder, and then every example, type-checked and run."""

import contextlib
import http.client
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

CLIENTS = Path(__file__).resolve().parents[2] / "clients"
BUILT = Path.cwd() / "packages"
TSC = f"{CLIENTS}/node/node_modules/.bin/tsc --strict --types node --typeRoots {CLIENTS}/node/node_modules/@types"
REPOSITORY = "git.invalid/redlock-proxy.git"
POM = """<project>
  <modelVersion>4.0.0</modelVersion><groupId>example</groupId><artifactId>example</artifactId><version>1</version>
  <dependencies>{}</dependencies>
</project>"""
DEPENDENCY = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
SPRING = [
    DEPENDENCY.format("org.springframework.boot", "spring-boot-starter", "4.2.1"),
    DEPENDENCY.format("net.javacrumbs.shedlock", "shedlock-spring", "7.12.0"),
    DEPENDENCY.format("org.slf4j", "slf4j-api", "2.0.20"),
]


def blocks(package: str, language: str) -> list[str]:
    found = re.findall(rf"```{language}\n(.*?)```", (CLIENTS / package / "README.md").read_text(), re.S)
    assert found, f"{package} has no {language}"
    return found


class Readmes(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        clone = self.root / "redlock-proxy"
        built = shutil.ignore_patterns("node_modules", "__pycache__", "target")
        shutil.copytree(CLIENTS, clone / "clients", ignore=built)
        # The variables of `cargo run` would make cargo rebuild ring.
        inherited = {name: value for name, value in os.environ.items() if not re.match("CARGO_(PKG|MANIFEST)", name)}
        self.variables = inherited | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "REDLOCK_PROXY_URL": os.environ["PROXIES"],
            "REPOSITORY": REPOSITORY,
            # Git takes the repository's URL for the clone.
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.file://{clone}.insteadOf",
            "GIT_CONFIG_VALUE_0": f"https://{REPOSITORY.removesuffix('.git')}",
            "GIT_ALLOW_PROTOCOL": "https:file",
            "GOPRIVATE": "git.invalid",
            "CARGO_NET_GIT_FETCH_WITH_CLI": "true",
            "CARGO_TARGET_DIR": str(Path(os.environ["BUILT"]).parent),
            "MAVEN_OPTS": f"-XX:TieredStopAtLevel=1 {os.environ.get('MAVEN_OPTS', '')}",
            "LOGGING_LEVEL_ROOT": "error",
            "SPRING_MAIN_BANNERMODE": "off",
            "PIP_NO_DEPS": "1",
            # For pip, 0 turns this option on.
            "PIP_NO_BUILD_ISOLATION": "0",
            "PIP_TARGET": ".",
            "npm_config_prefer_offline": "true",
            "npm_config_audit": "false",
        }
        self.folder = clone
        self.shell("git init -qb main && git add . && git -c user.name=test -c user.email=test@invalid commit -qm all")
        (self.root / "redlock-proxy.git").symlink_to(clone)

    def shell(self, script: str) -> str:
        done = subprocess.run(
            ["bash", "-ec", script], cwd=self.folder, env=self.variables, capture_output=True, text=True
        )
        self.assertEqual(done.returncode, 0, f"{script}\n{done.stdout}{done.stderr}")
        return done.stdout

    def install(self, script: str) -> None:
        """Runs `script` in a new application's folder, beside the clone. The built packages are in that folder."""
        self.folder = Path(shutil.copytree(BUILT, tempfile.mkdtemp(dir=self.root), dirs_exist_ok=True))
        self.shell(script)

    def assert_licensed(self, installed: str) -> None:
        """`installed` is a shell word for the folder that must have the repository's licences."""
        for name in "LICENSE-APACHE", "LICENSE-MIT":
            self.shell(f"cmp '{CLIENTS.parent / name}' {installed}/{name}")

    def run_example(self, source: str, command: str) -> None:
        """An example prints something. Only a leader or a scheduler goes on after that."""
        if not re.search("campaign|@Scheduled", source, re.I):
            self.assertTrue(self.shell(command))
            return
        with subprocess.Popen(command.split(), cwd=self.folder, env=self.variables, stdout=subprocess.PIPE) as leader:
            assert leader.stdout
            line = leader.stdout.readline()
            leader.kill()
        self.assertRegex(line, rb"writing the report" if "@Scheduled" in source else rb"leading with \d+")

    def run_service(self, module: str) -> None:
        """FastAPI must answer more concurrent requests for one lock than its pool has threads."""

        def post(_: int) -> int:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
                connection.request("POST", "/checkout")
                return connection.getresponse().status

        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
            command = ["uvicorn", "--fd", str(listener.fileno()), "--log-level", "warning", f"{module}:app"]
            server = subprocess.Popen(command, cwd=self.folder, env=self.variables, pass_fds=[listener.fileno()])
            self.addCleanup(server.wait)
            self.addCleanup(server.kill)
            with ThreadPoolExecutor(60) as pool:
                self.assertEqual(set(pool.map(post, range(60))), {200})

    def test_python(self) -> None:
        for script in blocks("python", "sh"):
            self.install(script)
            self.assertIn(str(self.folder), self.shell("python -c 'import redlock_proxy as it; print(it.__file__)'"))
            self.assert_licensed("redlock_proxy_client-*.dist-info/licenses")
        for number, source in enumerate(blocks("python", "python")):
            (self.folder / f"example{number}.py").write_text(source)
            if "FastAPI" in source:
                self.run_service(f"example{number}")
            else:
                self.run_example(source, f"python -u example{number}.py")
        self.shell("mypy --strict example*.py")

    def test_node(self) -> None:
        for script in blocks("node", "sh"):
            self.install(f"npm init -y\n{script}")
            self.shell("""npm ci && npm install && node -e 'require("redlock-proxy-client").Client.name'""")
            self.assert_licensed("node_modules/redlock-proxy-client")
        sources = blocks("node", "ts")
        for number, source in enumerate(sources):
            (self.folder / f"example{number}.mts").write_text(source)
        self.shell(f"{TSC} --skipLibCheck --module nodenext --target es2022 example*.mts")
        for number, source in enumerate(sources):
            self.run_example(source, f"node example{number}.mjs")
        shutil.copy(Path(__file__).with_name("commonjs.ts"), self.folder)
        self.shell(f"{TSC} --module commonjs --target es2016 --esModuleInterop commonjs.ts")
        self.assertEqual(self.shell("node commonjs.js"), "nested\n")

    def test_go(self) -> None:
        sources = blocks("go", "go")
        for script in blocks("go", "sh"):
            self.install("go mod init example && go mod edit -go 1.27")
            for number, source in enumerate(sources):
                (self.folder / f"example{number}").mkdir()
                (self.folder / f"example{number}/main.go").write_text(source)
            self.shell(
                f"{script}go vet ./... && go build -buildvcs=false -o bin/ ./example*/ && grep -x 'go 1.27' go.mod"
            )
            self.assert_licensed("$(go list -m -f '{{.Dir}}' redlock-proxy.invalid/redlock)")
        for number, source in enumerate(sources):
            self.run_example(source, f"bin/example{number}")

    def test_rust(self) -> None:
        sources = blocks("rust", "rust")
        for script in blocks("rust", "sh"):
            # With the workspace's versions, most dependencies are built already.
            self.install(f"cargo init --lib --vcs none --name example && cp '{CLIENTS.parent}/Cargo.lock' .\n{script}")
            (self.folder / "examples").mkdir()
            for number, source in enumerate(sources):
                (self.folder / f"examples/readme{number}.rs").write_text(source)
            self.assertNotIn("warning", self.shell("cargo build --examples 2>&1"))
        self.assert_licensed("redlock-proxy-client-*")
        for number, source in enumerate(sources):
            self.run_example(source, f"{os.environ['BUILT']}/examples/readme{number}")

    def test_java(self) -> None:
        *plain, spring = blocks("java", "java")
        ways = zip(blocks("java", "sh"), [plain, [spring]], [[], SPRING], strict=True)
        for script, sources, libraries in ways:
            self.install(script)
            (self.folder / "pom.xml").write_text(POM.format("".join(blocks("java", "xml") + libraries)))
            self.shell("mvn org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies")
            self.shell("jar --extract --file target/dependency/redlock-proxy-client-*.jar META-INF")
            self.assert_licensed("META-INF")
            for source in sources:
                name = re.findall(r"^(?:package|public class) (\w+)", source, re.M)
                (self.folder / f"{name[-1]}.java").write_text(source)
                self.shell(f"javac -J-XX:TieredStopAtLevel=1 -cp 'target/dependency/*' -d classes {name[-1]}.java")
                java = "java -XX:TieredStopAtLevel=1 -cp classes:target/dependency/*"
                self.run_example(source, f"{java} {'.'.join(name)}")


unittest.main()
