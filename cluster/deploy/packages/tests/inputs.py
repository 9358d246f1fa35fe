"""What the tests are given: the packages, and the code blocks of the documents."""

import os
import platform
import re
import shutil
import tarfile
from pathlib import Path

import systems

WORKSPACE = Path(__file__).resolve().parents[4]
PACKAGE_DIR = Path(os.environ["DOCENT_PACKAGES"])
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
[DEB] = PACKAGE_DIR.glob(f"docent_*_{ARCHITECTURE}.deb")
[TARBALL] = PACKAGE_DIR.glob(f"docent-*-{platform.machine()}.tar.gz")
CHECKSUMS = PACKAGE_DIR / "SHA256SUMS"


def code_block(document: str, name: str) -> str:
    """Returns the block that follows the comment `<!-- test: NAME -->` in a document."""
    text = (WORKSPACE / document).read_text(encoding="utf-8")
    block = re.search(rf"^<!-- test: {re.escape(name)} -->\n```\w*\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert block, f"{document} has no block {name}"
    return block[1]


def install_step(name: str) -> str:
    return code_block("docs/install.md", name)


def minimal_debian() -> Path:
    # The root stays for the next run. It belongs to root, so it must not be in the checkout.
    return systems.minimal_debian(Path("/var/cache/docent-package-tests"))


def copy_package(package: Path, root: Path) -> None:
    """Puts a package and the checksums into root's home directory, as a download would."""
    shutil.copy(package, root / "root")
    shutil.copy(CHECKSUMS, root / "root")


def tarball_readme() -> str:
    with tarfile.open(TARBALL) as archive:
        readme = next(member for member in archive if member.name.endswith("/README.txt"))
        return archive.extractfile(readme).read().decode()
