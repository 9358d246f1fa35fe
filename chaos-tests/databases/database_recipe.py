"""Reads the code blocks of docs/recipes/database.md, and runs its commands as a reader would."""

import re
import subprocess
from pathlib import Path
from urllib.parse import quote

from local_cluster import LocalCluster
from local_databases import PASSWORD, DatabaseServer

PAGE = Path(__file__).resolve().parents[2] / "docs/recipes/database.md"
# The blocks by their names. One that lacks a name appears under the empty one.
BLOCKS = dict(re.findall(r"(?:<!-- test: (\w+) -->\n)?```(?!mermaid)\w+\n(.*?)```", PAGE.read_text(), re.DOTALL))
ADDED_TO_SHOP = ["template", "consent", "checkout"]


class RecipeShell:
    """The reader's second terminal, in the cluster's directory."""

    def __init__(self, cluster: LocalCluster, server: DatabaseServer) -> None:
        self.directory = cluster.directory
        (self.directory / "docent").symlink_to(cluster.binary)
        self.environment = cluster.environment()
        self.environment["PATH"] = f"{self.directory}:{self.environment['PATH']}"
        self.environment["DOCENT_DATABASE_URL"] = server.url.replace("@", f":{quote(PASSWORD, safe='')}@")

    def run(self, script: str) -> str:
        command = ["bash", "-euo", "pipefail", "-c", script]
        result = subprocess.run(command, cwd=self.directory, env=self.environment, capture_output=True, text=True)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout
