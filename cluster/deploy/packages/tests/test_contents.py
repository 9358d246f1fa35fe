"""Tests what the packages contain and declare, on systems that have nothing else."""

import gzip
import re
import shlex
import shutil
import unittest
from contextlib import ExitStack

from inputs import DEB, TARBALL, WORKSPACE, code_block, copy_package, install_step, minimal_debian, tarball_readme
from systems import BASH, CLEAN_ENVIRONMENT, Root, run, temporary_directory

# Runs a command in a network namespace that has only loopback, so that the README's ports are free.
WITH_OWN_LOOPBACK = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh"]


class LintianTest(unittest.TestCase):
    def test_lintian_finds_no_errors_or_warnings(self):
        run("lintian", "--allow-root", "--fail-on=error,warning", "--tag-display-limit=0", DEB)


class MinimalDebianTest(unittest.TestCase):
    """The Debian package in debootstrap's smallest root."""

    @classmethod
    def setUpClass(cls):
        cls.root = Root(minimal_debian(), cls.enterClassContext(ExitStack()))
        copy_package(DEB, cls.root.path)
        cls.root.shell("apt-get update")
        # The libraries that nginx needs could hide one that the package fails to declare.
        cls.root.shell(install_step("deb").replace(" nginx", ""))
        # This comes first, because the tools below bring libraries that the package might have forgotten to declare.
        cls.root.shell("docent --version; docent-chaos --version")
        cls.root.shell("apt-get install curl man-db bash-completion zsh fish")

    def test_an_ordinary_user_can_follow_the_readme(self):
        up = code_block("README.md", "up").strip()
        steps = "".join(code_block("README.md", name) for name in ["data", "import", "train"])
        steps += code_block("docs/guide.md", "curl")
        walk = f"cd\n{up} &\n{steps}\nkill $!\nwait $!"
        self.root.shell("useradd --create-home reader")
        as_reader = f"runuser -u reader -- bash -euo pipefail -c {shlex.quote(walk)}"

        printed = " ".join(run(*WITH_OWN_LOOPBACK, *self.root.shell_command(as_reader)).split())

        self.assertIn("reads.csv ┆ events ┆ 16 ┆ 0", printed)
        self.assertIn("1 ┆ foundation ┆ Foundation", printed)
        self.assertIn('"outcome":"accepted"', printed)
        self.assertIn('"items":[{"id":"neuromancer"', printed)

    def test_every_command_has_a_manual_page(self):
        reference = (WORKSPACE / "docs/reference/commands.md").read_text(encoding="utf-8")
        commands = re.findall(r"^#+ `(docent .+)`$", reference, re.MULTILINE)
        self.assertIn("docent backup create", commands)
        pages = [command.replace(" ", "-") for command in ["docent", "docent-chaos run", *commands]]
        self.root.shell(f"man --where {' '.join(pages)}")

        page = self.root.shell("man docent-token-create")
        self.assertIn("--secret-file", page)
        self.assertRegex(page, r"Docent \d+\.\d+\.\d+\S* +\d{4}-\d\d-\d\d")

    def test_bash_zsh_and_fish_find_the_completions(self):
        bash = """
            source /usr/share/bash-completion/bash_completion
            _completion_loader docent
            COMP_WORDS=(docent backup cr) COMP_CWORD=2
            _docent docent cr backup
            echo "${COMPREPLY[@]}"
        """
        self.assertEqual(self.root.shell(f"bash -c {shlex.quote(bash)}"), "create\n")
        zsh = "autoload compinit; compinit; echo $_comps[docent] $_comps[docent-chaos]"
        self.assertEqual(self.root.shell(f"zsh -c {shlex.quote(zsh)}"), "_docent _docent-chaos\n")
        self.assertRegex(self.root.shell("""fish -c 'complete -C "docent-chaos repl"'"""), r"^replay\t")

    def test_the_licenses_cover_crates_bundled_libraries_and_the_console(self):
        doc_dir = self.root.path / "usr/share/doc/docent"
        listing = (doc_dir / "copyright").read_text()
        for component in ["openraft", "faiss-sys", "plotters", "react", "Rust standard library"]:
            self.assertRegex(listing, rf"(?m)^{component} \d")
        self.assertNotIn("proptest", listing)
        texts = gzip.decompress((doc_dir / "third-party-licenses.txt.gz").read_bytes()).decode()
        for source in ["faiss/LICENSE", "librdkafka/LICENSES.txt", "zstd/LICENSE", "## react"]:
            self.assertIn(source, texts)

    def test_the_alert_rules_the_board_and_the_runbooks_are_installed(self):
        self.root.shell("cd /usr/share; ls docent/monitoring/{alerts.yml,dashboard.json} doc/docent/docs/monitoring.md")


class TarballTest(unittest.TestCase):
    def test_the_programs_run_in_a_root_that_has_only_the_declared_libraries(self):
        root = temporary_directory(self.enterContext(ExitStack()))
        run("tar", "--extract", "--file", TARBALL, "--directory", root, "--strip-components=1")
        library_paths = dict(re.findall(r"^\s(\S+) .* => (\S+)$", run("ldconfig", "--print-cache"), re.MULTILINE))
        declared = re.findall(r"^  (\S+\.so\.\d+)", tarball_readme(), re.MULTILINE)
        for library in declared:
            shutil.copy(library_paths[library], root / "lib")
        # The dynamic loader is a part of glibc, whose path the programs name.
        (root / "lib64").symlink_to("lib")
        for directory in ["dev", "proc", "tmp"]:
            (root / directory).mkdir()

        # The root has no shell, so the README's commands run outside it and enter it for each call of Docent.
        steps = "".join(code_block("README.md", name) for name in ["data", "import", "train"])
        walk = f"""
            cd {root}
            mount -t proc proc proc
            mount --bind /dev dev
            chroot . /bin/docent-chaos list
            chroot . /bin/docent up --nodes 1 --coordinators 1 &
            docent() {{ chroot . /bin/docent "$@"; }}
            {steps}
            kill $!
            wait $!
        """

        printed = run(*CLEAN_ENVIRONMENT, *WITH_OWN_LOOPBACK, "unshare", "--mount", *BASH, walk)

        self.assertIn("leader-loss", printed)
        self.assertIn("version 1 is live", printed)
