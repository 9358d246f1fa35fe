"""Runs Debian's PostgreSQL and MariaDB, or Oracle's MySQL, on loopback, and connectors that follow them.

This file is in chaos-tests/python. Each folder whose scripts use it has a symbolic link.
"""

import abc
import contextlib
import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, free_address, wait_until

PASSWORD = "correct/horse@battery"


def server_account() -> dict[str, Any]:
    """Returns the arguments of `Popen` for a server's programs, which refuse to run as root."""
    if os.geteuid() != 0:
        return {}
    nobody = pwd.getpwnam("nobody")
    return {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}


class DatabaseServer(abc.ABC):
    """A server with TLS. The account `docent` has `PASSWORD` and may write, so only Docent keeps itself from that."""

    scheme: str
    database: str
    create_account: str

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = free_address().split(":")[1]
        self.url = f"{self.scheme}://docent@127.0.0.1:{self.port}/{self.database}"
        self.process: subprocess.Popen[bytes] | None = None

    @abc.abstractmethod
    def create_data(self) -> None: ...

    @abc.abstractmethod
    def server_command(self) -> list[str]: ...

    @abc.abstractmethod
    def client_command(self) -> list[str]: ...

    def prepare(self) -> None:
        """Sets up a server that has started for the first time."""
        self.sql(self.create_account)

    def run_tool(self, command: list[str], text: str = "") -> str:
        result = subprocess.run(
            command, input=text, cwd=self.directory, capture_output=True, encoding="utf-8", **server_account()
        )
        if result.returncode != 0:
            raise ChildProcessError(f"{command[0]} failed:\n{result.stdout}{result.stderr}")
        return result.stdout

    def create_certificates(self) -> None:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        self.run_tool(f"{request} -subj /CN=ca -keyout ca.key -out ca.pem".split())
        leaf = "-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        self.run_tool(f"{request} {leaf} -subj /CN=server -keyout server.key -out server.pem".split())

    def sql(self, statements: str) -> list[list[str]]:
        """Runs statements as the administrator, and returns their rows. Raises `ChildProcessError` if one fails."""
        return [line.split("\t") for line in self.run_tool(self.client_command(), statements).splitlines()]

    def start(self) -> None:
        try:
            wait_until("the database is ready", self._try_start, timeout_seconds=120)
        except TimeoutError as error:
            raise TimeoutError((self.directory / "log").read_text()[-4_000:]) from error

    def _try_start(self) -> bool:
        # PostgreSQL refuses to start until all processes of a killed server have gone.
        if not self.process or self.process.poll() is not None:
            with (self.directory / "log").open("a") as log:
                command = self.server_command()
                self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log, **server_account())
        try:
            return bool(self.sql("SELECT 1"))
        except ChildProcessError:
            return False

    def kill(self, with_signal: signal.Signals = signal.SIGKILL) -> None:
        if self.process:
            self.process.send_signal(with_signal)
            self.process.wait()


class PostgresServer(DatabaseServer):
    scheme = "postgres"
    database = "postgres"
    create_account = f"CREATE USER docent SUPERUSER PASSWORD '{PASSWORD}'"

    @staticmethod
    def program(name: str) -> str:
        return str(max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).with_name(name))

    def create_data(self) -> None:
        flags = "-D data -U admin -E UTF8 --no-locale --no-sync --auth-local=trust --auth-host=scram-sha-256"
        self.run_tool([self.program("initdb"), *flags.split()])

    def server_command(self) -> list[str]:
        flags = f"-D data -h 127.0.0.1 -p {self.port} --fsync=off --timezone=UTC"
        tls = "--ssl=on --ssl_cert_file=../server.pem --ssl_key_file=../server.key"
        return [self.program("postgres"), "-k", str(self.directory), *flags.split(), *tls.split()]

    def client_command(self) -> list[str]:
        flags = f"-XqAt -v ON_ERROR_STOP=1 -p {self.port} -U admin {self.database}"
        return [self.program("psql"), "-F", "\t", "-h", str(self.directory), *flags.split()]


class PostgresStandby(PostgresServer):
    """A read-only copy of `primary`, which follows it by streaming replication."""

    def __init__(self, directory: Path, primary: DatabaseServer) -> None:
        super().__init__(directory)
        self.primary = primary

    def create_data(self) -> None:
        flags = f"-D data -U admin -p {self.primary.port} --write-recovery-conf --checkpoint=fast --no-sync"
        self.run_tool([self.program("pg_basebackup"), "-h", str(self.primary.directory), *flags.split()])

    def prepare(self) -> None:
        """The account has come with the primary's data."""


class MariadbServer(DatabaseServer):
    scheme = "mysql"
    database = "shop"
    create_account = f"GRANT ALL ON shop.* TO docent@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'"

    def common_flags(self) -> list[str]:
        return ["--no-defaults", f"--datadir={self.directory}/data", "--skip-name-resolve", "--innodb-log-file-size=8M"]

    def create_data(self) -> None:
        flags = ["--auth-root-authentication-method=normal", "--skip-test-db"]
        self.run_tool(["mariadb-install-db", *self.common_flags(), *flags])
        self.run_tool(["mkdir", f"data/{self.database}"])

    def server_command(self) -> list[str]:
        files = {"socket": "socket", "pid-file": "pid", "ssl-cert": "server.pem", "ssl-key": "server.key"}
        flags = [f"--{flag}={self.directory / name}" for flag, name in files.items()]
        flags += ["--bind-address=127.0.0.1", f"--port={self.port}", "--character-set-server=utf8mb4"]
        return ["/usr/sbin/mariadbd", *self.common_flags(), *flags]

    def client_command(self) -> list[str]:
        flags = f"--no-defaults -BN -u root --skip-ssl --default-character-set=utf8mb4 {self.database}"
        return ["mariadb", *flags.split(), f"--socket={self.directory}/socket"]


class MysqlServer(DatabaseServer):
    """Oracle's MySQL in `programs`. Here `docent` may only read, and the account `shop` is for an application."""

    scheme = "mysql"
    database = "shop"
    create_account = f"""
        CREATE USER docent IDENTIFIED BY '{PASSWORD}', shop IDENTIFIED BY '{PASSWORD}';
        GRANT SELECT ON shop.* TO docent;
        GRANT ALL ON shop.* TO shop"""

    def __init__(self, directory: Path, programs: Path) -> None:
        super().__init__(directory)
        self.programs = programs

    def common_command(self) -> list[str]:
        flags = "--skip-log-bin --performance-schema=off --innodb-flush-method=nosync"
        return [f"{self.programs}/mysqld", "--no-defaults", f"--datadir={self.directory}/data", *flags.split()]

    def create_data(self) -> None:
        (self.directory / "init.sql").write_text(f"CREATE DATABASE {self.database};")
        self.run_tool([*self.common_command(), "--initialize-insecure", f"--init-file={self.directory}/init.sql"])

    def server_command(self) -> list[str]:
        flags = f"--bind-address=127.0.0.1 --port={self.port} --mysqlx=off"
        return [*self.common_command(), f"--socket={self.directory}/socket", *flags.split()]

    def client_command(self) -> list[str]:
        flags = f"--no-defaults -BN -u root {self.database}"
        return [f"{self.programs}/mysql", *flags.split(), f"--socket={self.directory}/socket"]


@contextlib.contextmanager
def start_database(kind: Callable[[Path], DatabaseServer]) -> Iterator[DatabaseServer]:
    """Runs a new server during a block, and then deletes its data."""
    account = server_account()
    # Another account may be unable to reach root's own temporary directory.
    with tempfile.TemporaryDirectory(prefix="docent-database-", dir="/tmp" if account else None) as directory:
        if account:
            os.chown(directory, account["user"], account["group"])
        server = kind(Path(directory))
        server.create_certificates()
        server.create_data()
        try:
            server.start()
            server.prepare()
            yield server
        finally:
            # On this signal all servers stop without waiting for clients, and free their shared memory.
            server.kill(signal.SIGQUIT)


class Connector:
    """`docent connect database` with a poll every second. It runs during a `with` block."""

    def __init__(self, cluster: LocalCluster, server: DatabaseServer, *flags: str) -> None:
        self.address = free_address()
        self.command = [str(cluster.binary), "connect", "database", server.url, *flags]
        self.command += ["--interval=1", f"--metrics-listen={self.address}"]
        self.environment = cluster.environment() | {"DOCENT_DATABASE_PASSWORD": PASSWORD}
        self.log_path = cluster.directory / "connector.log"

    def __enter__(self) -> "Connector":
        self.start()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        self.kill()
        if error_type:
            print(self.log_path.read_text()[-4_000:])

    def start(self, *flags: str) -> None:
        with self.log_path.open("a") as log:
            self.process = subprocess.Popen([*self.command, *flags], env=self.environment, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self, *flags: str) -> None:
        self.kill()
        self.start(*flags)

    def metric(self, name: str) -> float:
        """Returns the metric `docent_database_NAME`, or 0 until the connector listens."""
        assert self.process.poll() is None, "the connector has exited"
        with contextlib.closing(HTTPConnection(self.address, timeout=60)) as connection:
            try:
                connection.request("GET", "/metrics")
            except ConnectionRefusedError:
                return 0
            page = connection.getresponse().read().decode()
        return float(page.split(f"\ndocent_database_{name} ")[1].split()[0])

    def wait_for_two(self, counter: str = "polls_total") -> None:
        """Waits for two further polls, of which the second has begun after this call."""
        goal = self.metric(counter) + 2
        wait_until(f"{counter} is {goal}", lambda: self.metric(counter) >= goal)
