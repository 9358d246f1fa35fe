"""Runs containers of the image with crun, an OCI runtime. They get no cgroup and no seccomp profile."""

import contextlib
import dataclasses
import json
import os
import pathlib
import shlex
import subprocess

from network import NetworkNamespace
from support import LOG_DIR, RUN_DIR, CommandFailed, make_directory, run

IMAGE_ROOT = pathlib.Path(os.environ["DOCENT_IMAGE_ROOT"])
IMAGE_CONFIG = json.loads((RUN_DIR / "image.json").read_text())["OCIv1"]["config"]
IMAGE_USER_ID, IMAGE_GROUP_ID = map(int, IMAGE_CONFIG["User"].split(":"))
BUNDLES_DIR = RUN_DIR / "bundles"
CRUN = ["crun", f"--root={RUN_DIR / 'crun'}", "--cgroup-manager=disabled"]


@dataclasses.dataclass
class Mount:
    source: pathlib.Path
    target: str
    is_read_only: bool = False


@dataclasses.dataclass
class ContainerSpec:
    """A container with a read-only root and no capabilities. Without `network` it has none."""

    name: str
    arguments: list[str]
    environment: dict[str, str] = dataclasses.field(default_factory=dict)
    mounts: list[Mount] = dataclasses.field(default_factory=list)
    host_name: str = "container"
    network: NetworkNamespace | None = None
    resolver_settings: str = ""
    user_id: int = IMAGE_USER_ID
    group_id: int = IMAGE_GROUP_ID
    extra_group_ids: list[int] = dataclasses.field(default_factory=list)


class Container:
    """A started container. Its output is appended to a log file of its name."""

    def __init__(self, spec):
        self.name = spec.name
        self.log_file = LOG_DIR / f"{spec.name}.log"
        bundle = make_directory(BUNDLES_DIR, spec.name)
        (bundle / "config.json").write_text(json.dumps(runtime_config(spec, bundle)))
        exec_command = [*CRUN, "exec", f"--user={spec.user_id}:{spec.group_id}", spec.name]
        (bundle / "exec.sh").write_text(f'exec {shlex.join(exec_command)} "$@"\n')
        with open(self.log_file, "a") as log:
            command = [*CRUN, "run", f"--bundle={bundle}", spec.name]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_running(self):
        return self.process.poll() is None

    def wait(self):
        """Returns the exit code."""
        return self.process.wait()

    def signal(self, name):
        # The container may have just exited.
        with contextlib.suppress(CommandFailed):
            run(*CRUN, "kill", self.name, name)

    def stop(self, grace_seconds):
        """Sends SIGTERM, and SIGKILL after the grace period. Returns the exit code."""
        self.signal("TERM")
        try:
            return self.process.wait(grace_seconds)
        except subprocess.TimeoutExpired:
            self.signal("KILL")
            return self.process.wait()


def execute(container_name, *command):
    """Runs a command in a running container, with its user and environment, and returns the output."""
    return run("sh", BUNDLES_DIR / container_name / "exec.sh", *command)


def run_script(script, directory):
    """Runs commands of the guide. `kubectl exec` and `docker compose exec` need daemons, so crun does their work."""
    functions = f"""
        execute() {{ sh "{BUNDLES_DIR}/$1/exec.sh" "${{@:2}}"; }}
        kubectl() {{
          case "$1 $2" in
            "exec -i") execute "$3" "${{@:5}}" ;;
            "exec "*) execute "$2" "${{@:4}}" ;;
            *) command kubectl "$@" ;;
          esac
        }}
        docker() {{ [ "$1 $2 $3" = "compose exec -T" ] && execute "${{@:4}}"; }}
    """
    return run("bash", "-euo", "pipefail", "-c", functions + script, cwd=directory)


def runtime_config(spec, bundle):
    """Returns the config.json of the OCI runtime specification."""
    (bundle / "resolv.conf").write_text(spec.resolver_settings)
    (bundle / "hosts").write_text("127.0.0.1 localhost\n")
    name_files = [Mount(bundle / name, f"/etc/{name}", is_read_only=True) for name in ["resolv.conf", "hosts"]]
    mounts = [
        {"destination": "/proc", "type": "proc", "source": "proc"},
        {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"]},
        {"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": ["ro"]},
    ]
    for mount in name_files + spec.mounts:
        options = ["bind", "ro" if mount.is_read_only else "rw"]
        mounts.append({"destination": mount.target, "type": "bind", "source": str(mount.source), "options": options})

    network_namespace = {"type": "network"}
    if spec.network:
        network_namespace["path"] = spec.network.path
    variables = [f"{name}={value}" for name, value in spec.environment.items()]
    return {
        "ociVersion": "1.0.2",
        "root": {"path": str(IMAGE_ROOT), "readonly": True},
        "hostname": spec.host_name,
        "mounts": mounts,
        "process": {
            "args": spec.arguments,
            "env": [*IMAGE_CONFIG["Env"], f"HOSTNAME={spec.host_name}", *variables],
            "cwd": IMAGE_CONFIG["WorkingDir"],
            "user": {"uid": spec.user_id, "gid": spec.group_id, "additionalGids": spec.extra_group_ids},
            "capabilities": {},
            "noNewPrivileges": True,
        },
        "linux": {"namespaces": [network_namespace, *({"type": kind} for kind in ["pid", "mount", "uts", "ipc"])]},
    }
