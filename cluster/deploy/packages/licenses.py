"""Writes the copyright file of the packages, and the license texts of everything that is linked into the binaries.

Usage: licenses.py OUTPUT_DIR [RUST_TARGET]

The crates are those that Cargo resolves for `docent` and `docent-chaos` on the target, by default this machine. Their
license files are taken from every depth of their sources, which covers the C and C++ libraries that they bundle.
"""

import json
import re
import shutil
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

WORKSPACE = Path(__file__).resolve().parents[3]
CONSOLE_LICENSES = WORKSPACE / "node/console/dist/licenses.txt"
# Build dependencies from whose sources code is compiled into the binaries (node/index/build.rs).
COMPILED_BUILD_DEPENDENCIES = {"faiss-sys"}

LICENSE_FILE_NAME = re.compile(r"(licen[cs]es?|copying|copyright|notice|unlicense)([-._].*)?", re.IGNORECASE)
SOURCE_SUFFIXES = {".rs", ".py", ".sh", ".toml"}
# The heading of a library in the file that Vite writes, such as `## react - 19.3.1 (MIT)`.
CONSOLE_LIBRARY_HEADING = re.compile(r"^## (\S+) - (\S+) \((.+)\)$", re.MULTILINE)
RULE = "=" * 80

COPYRIGHT_HEAD = """\
Docent

Copyright 2026 The Docent authors

Docent is licensed under the Apache License, Version 2.0. On Debian systems, its
text is in /usr/share/common-licenses/Apache-2.0. The tarball has it in LICENSE.

The programs contain the components below, and the C and C++ libraries that some
of them bundle: faiss, librdkafka, jemalloc, zstd, SQLite and parts of BoringSSL.
Where a component offers the GPL (/usr/share/common-licenses/GPL-2) as one of
several licenses, Docent uses it under another one.

third-party-licenses.txt, in this directory, has their copyright notices and
license texts. In the Debian package it is compressed.

"""


@dataclass(frozen=True, order=True)
class Component:
    """A third-party library in the binaries."""

    name: str
    version: str
    license: str

    def __str__(self) -> str:
        return f"{self.name} {self.version}"


@dataclass(frozen=True, order=True)
class Crate(Component):
    """A component whose sources Cargo has unpacked in `directory`."""

    directory: Path
    origin: str


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=WORKSPACE, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates(target: str) -> list[Crate]:
    """Returns the third-party crates in the binaries. Exits if one of them declares no license."""
    # `cargo metadata` alone would include the features and dependencies that only tests and other programs ask for.
    selection = ["--package=docent", "--package=docent-chaos", "--edges=normal,no-proc-macro"]
    tree = output_of("cargo", "tree", "--locked", "--prefix=none", f"--target={target}", *selection)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))

    platform = f"--filter-platform={target}"
    metadata = json.loads(output_of("cargo", "metadata", "--locked", "--format-version=1", platform))

    crates = []
    for package in metadata["packages"]:
        name = package["name"]
        version = package["version"]
        is_linked = (name, version) in linked or name in COMPILED_BUILD_DEPENDENCIES
        if not is_linked or package["id"] in metadata["workspace_members"]:
            continue
        if not package["license"] and not package["license_file"]:
            sys.exit(f"docent: the crate {name} {version} declares no license, so it cannot be distributed")
        origin = ", ".join(package["authors"]) or package["repository"] or f"the authors of {name}"
        license_name = package["license"] or "see its license file"
        crates.append(Crate(name, version, license_name, Path(package["manifest_path"]).parent, origin))
    return sorted(crates)


def license_files(crate: Crate) -> list[Path]:
    named_like_a_license = [path for path in crate.directory.rglob("*") if LICENSE_FILE_NAME.fullmatch(path.name)]
    return sorted(path for path in named_like_a_license if path.is_file() and path.suffix not in SOURCE_SUFFIXES)


def render_crate_licenses(crates: list[Crate]) -> str:
    """Returns each distinct license text once, under the names of the files that have it."""
    sources_by_text: dict[str, list[str]] = {}
    for crate in crates:
        files = license_files(crate)
        for path in files:
            text = path.read_text(encoding="utf-8", errors="replace").strip()
            sources_by_text.setdefault(text, []).append(f"{crate}: {path.relative_to(crate.directory)}")
        if not files:
            note = f"This crate has no license file. It is by {crate.origin}, and declares the license {crate.license}."
            sources_by_text.setdefault(textwrap.fill(note, len(RULE)), []).append(str(crate))
    return "".join(render_section("\n".join(sources), text) for text, sources in sources_by_text.items())


def render_section(heading: str, text: str) -> str:
    return f"{RULE}\n{heading}\n{RULE}\n\n{text}\n\n"


def copy_standard_library_notices(output_dir: Path) -> None:
    sysroot = Path(output_of("rustc", "--print=sysroot").strip())
    notices = sysroot / "share/doc/rust/COPYRIGHT-library.html"
    if notices.is_file():
        shutil.copyfile(notices, output_dir / "rust-standard-library-licenses.html")
    else:
        print(f"docent: warning: there is no {notices}, so the packages only name Rust's license", file=sys.stderr)


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    output_dir = Path(sys.argv[1])
    output_dir.mkdir(parents=True, exist_ok=True)

    target = sys.argv[2] if len(sys.argv) == 3 else output_of("rustc", "--print=host-tuple").strip()
    crates = linked_crates(target)
    console_licenses = CONSOLE_LICENSES.read_text(encoding="utf-8")
    console_libraries = [Component(*fields) for fields in CONSOLE_LIBRARY_HEADING.findall(console_licenses)]
    rust_version = output_of("rustc", "--version").split()[1]
    standard_library = Component("Rust standard library", rust_version, "MIT OR Apache-2.0")

    components = [standard_library, *crates, *console_libraries]
    listing = "".join(f"{component!s:44} {component.license}\n" for component in components)
    (output_dir / "copyright").write_text(COPYRIGHT_HEAD + listing, encoding="utf-8")

    texts = render_crate_licenses(crates) + render_section("The web console", console_licenses)
    (output_dir / "third-party-licenses.txt").write_text(texts, encoding="utf-8")
    copy_standard_library_notices(output_dir)


if __name__ == "__main__":
    main()
