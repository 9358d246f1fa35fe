"""Debian systems to install the packages into: minimal roots, and machines that boot such a root with systemd."""

import functools
import platform
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

COMMAND_TIMEOUT_S = 900
WAIT_TIMEOUT_S = 180
BASH = ["bash", "-euo", "pipefail", "-c"]
# Nothing of the tester's environment reaches a system.
CLEAN_ENVIRONMENT = [
    "env",
    "--ignore-environment",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME=/root",
    "LANG=C.UTF-8",
    "DEBIAN_FRONTEND=noninteractive",
]


def run(*command: object) -> str:
    """Runs a command and returns its standard output and error. Fails the test if the command fails."""
    words = [str(word) for word in command]
    result = subprocess.run(
        words,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        timeout=COMMAND_TIMEOUT_S,
    )
    if result.returncode != 0:
        raise AssertionError(f"exit code {result.returncode} from: {' '.join(words)}\n{result.stdout}")
    return result.stdout


def eventually(check: Callable[[], object]) -> None:
    """Repeats `check` until it no longer fails."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        try:
            check()
            return
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def temporary_directory(cleanup: ExitStack) -> Path:
    # Not in /tmp, which may be small or forbid devices and programs.
    return Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="docent-packages-", dir="/var/tmp")))


@functools.cache
def minimal_debian(cache_dir: Path) -> Path:
    """Returns debootstrap's smallest root of this machine's release, from the mirror that apt uses here."""
    codename = platform.freedesktop_os_release()["VERSION_CODENAME"]
    root = cache_dir / codename
    if root.exists():
        return root

    selection = ["Identifier: Packages", f"Codename: {codename}", "Component: main"]
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", *selection).split()
    assert mirrors, f"apt knows no mirror of {codename}; run `apt-get update`"
    unfinished = cache_dir / f"{codename}.unfinished"
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir(parents=True)
    run("debootstrap", "--variant=minbase", codename, unfinished, mirrors[0])
    (unfinished / "etc/apt/apt.conf.d/90tests").write_text(
        'APT::Get::Assume-Yes "true";\nAPT::Install-Recommends "false";\n'
    )
    return unfinished.rename(root)


class Root:
    """A writable copy of a root directory, in which commands run through chroot."""

    def __init__(self, original: Path, cleanup: ExitStack):
        self.path = temporary_directory(cleanup) / "root"
        run("cp", "--archive", "--reflink=auto", original, self.path)

    def shell(self, script: str) -> str:
        """Runs a script as root in /root, with this machine's network."""
        return run(*self.shell_command(script))

    def shell_command(self, script: str) -> list[str]:
        namespaces = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        enter = ["sh", "-ec", 'mount -t proc proc "$0/proc"; exec chroot "$0" "$@"', str(self.path)]
        return [*namespaces, *enter, *CLEAN_ENVIRONMENT, *BASH, f"cd; {script}"]


class Network:
    """A bridge and the network namespaces on it. It has no connection to this machine's network."""

    BRIDGE_NAMESPACE = "bridge"

    def __init__(self, cleanup: ExitStack):
        # The names of the namespaces then exist only in the tests' mount namespace.
        run("mount", "--mkdir", "--types", "tmpfs", "tmpfs", "/run/netns")
        cleanup.callback(run, "umount", "--lazy", "/run/netns")
        run("ip", "netns", "add", self.BRIDGE_NAMESPACE)
        run("ip", "-netns", self.BRIDGE_NAMESPACE, "link", "add", "br0", "up", "type", "bridge")

    def add_host(self, address: str) -> Path:
        """Creates a namespace with loopback and `address`, and returns its path."""
        run("ip", "netns", "add", address)
        port = ["link", "add", f"to-{address}", "up", "master", "br0", "type", "veth"]
        run("ip", "-netns", self.BRIDGE_NAMESPACE, *port, "peer", "name", "eth0", "netns", address)
        run("ip", "-netns", address, "address", "add", f"{address}/24", "dev", "eth0")
        run("ip", "-netns", address, "link", "set", "eth0", "up")
        run("ip", "-netns", address, "link", "set", "lo", "up")
        return Path("/run/netns") / address


class Machine:
    """A copy of a root that systemd-nspawn has booted, with `backup_volume` at /var/backups/docent."""

    def __init__(self, original: Path, address: str, network: Network, backup_volume: Path, cleanup: ExitStack):
        self.address = address
        self.path = Root(original, cleanup).path
        self._console = self.path.parent / "console.log"
        cgroups = create_cgroups(self.path.parent.name, cleanup)
        join_cgroups = "".join(f"echo $$ >{cgroup}/cgroup.procs; " for cgroup in cgroups)
        # Without registration and a unit of its own, nspawn also works on a machine that does not run systemd.
        nspawn = [
            "systemd-nspawn",
            "--boot",
            "--register=no",
            "--keep-unit",
            "--link-journal=no",
            "--console=read-only",
            f"--directory={self.path}",
            f"--machine={self.path.parent.name.replace('_', '0')}",
            f"--network-namespace-path={network.add_host(address)}",
            f"--bind={backup_volume}:/var/backups/docent",
        ]
        with self._console.open("w") as console:
            self._nspawn = subprocess.Popen(
                ["sh", "-ec", join_cgroups + 'exec "$@"', "sh", *nspawn],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        cleanup.callback(self._power_off)
        eventually(lambda: self.shell("systemctl is-active multi-user.target"))

    def shell(self, script: str) -> str:
        """Runs a script as root in /root."""
        return run("nsenter", f"--target={self._init_pid()}", "--all", *CLEAN_ENVIRONMENT, *BASH, f"cd; {script}")

    def _init_pid(self) -> str:
        pid = self._nspawn.pid
        if self._nspawn.poll() is not None:
            raise RuntimeError(f"systemd-nspawn has exited:\n{self._console.read_text()}")
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        inits = [child for child in children if Path(f"/proc/{child}/comm").read_text() == "systemd\n"]
        assert inits, "systemd has not started"
        return inits[0]

    def _power_off(self) -> None:
        self._nspawn.send_signal(signal.SIGTERM)
        self._nspawn.wait(WAIT_TIMEOUT_S)


def create_cgroups(name: str, cleanup: ExitStack) -> list[Path]:
    """Creates a cgroup below this process's in each hierarchy that systemd manages, so that machines share none."""
    own_paths = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        own_paths[controllers] = path.lstrip("/")

    mount_point = Path("/sys/fs/cgroup")
    if "name=systemd" in own_paths:
        parents = [mount_point / "systemd" / own_paths["name=systemd"], mount_point / "unified" / own_paths.get("", "")]
    else:
        parents = [mount_point / own_paths[""]]

    cgroups = [parent / name for parent in parents if parent.is_dir()]
    for cgroup in cgroups:
        cgroup.mkdir()
        cleanup.callback(run, "find", cgroup, "-depth", "-type", "d", "-delete")
    return cgroups
