"""Tests release_check.py in a small repository whose make targets only record that they ran."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import release_check

TARGETS = [check.target for check in release_check.CHECKS]
MAKEFILE = f"""
{" ".join(TARGETS)}:
\t@echo $@ $(ARGS) >>"$$CALLS"
\t@target=$@; eval "$$ACTION"
"""


class ReleaseCheckTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.calls = directory / "calls"
        self.root = directory / "repository"
        (self.root / ".ci").mkdir(parents=True)
        (self.root / "Makefile").write_text(MAKEFILE)
        (self.root / ".gitignore").write_text("/target\n")
        self.set_version("1.0.0")
        self.git("init", "--quiet")
        self.first_commit = self.commit()

    def set_version(self, version: str) -> None:
        (self.root / ".ci/version").write_text(f"#!/bin/sh\necho {version}\n")
        (self.root / ".ci/version").chmod(0o755)

    def git(self, *arguments: str) -> str:
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgSign=false"]
        return release_check.output_of("git", "-C", str(self.root), *identity, *arguments)

    def commit(self) -> str:
        self.git("add", "--all")
        self.git("commit", "--message=change")
        return self.git("rev-parse", "HEAD")[:12]

    def start(self, *arguments: str, action: str = "") -> subprocess.Popen[bytes]:
        """Starts an invocation in which each target runs the shell command `action`."""
        variables = {"CALLS": str(self.calls), "ACTION": action, "DOCENT_DATASETS": ".", "ARGS": "--only-one"}
        command = [sys.executable, release_check.__file__, *arguments]
        quiet = subprocess.DEVNULL
        return subprocess.Popen(command, cwd=self.root, env=os.environ | variables, stdout=quiet, stderr=quiet)

    def succeeds(self, *arguments: str, action: str = "") -> bool:
        self.calls.write_text("")
        return self.start(*arguments, action=action).wait() == 0

    def called_targets(self) -> list[str]:
        return self.calls.read_text().split()

    def assert_row(self, target: str, commit: str, result: str) -> None:
        self.assertIn(f"| `{target}` | {commit} | {result} |", (self.root / release_check.PAGE).read_text())

    def test_a_partial_run_is_no_success_and_resumes_from_the_page(self) -> None:
        self.assertFalse(self.succeeds(*TARGETS[:2]))
        self.assertTrue(self.succeeds())
        self.assertEqual(self.called_targets(), TARGETS[2:])
        self.assert_row("soak", self.first_commit, "passed")

    def test_the_message_of_a_tag_carries_the_page_to_a_tree_without_a_build(self) -> None:
        self.assertTrue(self.succeeds())
        self.git("tag", "--annotate", "--no-sign", "--cleanup=verbatim", f"--file={release_check.PAGE}", "v1.0.0")
        shutil.rmtree(self.root / "target")
        self.assertFalse(self.succeeds("--status"))
        (self.root / release_check.PAGE).write_text(self.git("tag", "--list", "--format=%(contents)", "v1.0.0"))
        self.assertTrue(self.succeeds("--status"))

    def test_a_failure_stops_no_other_check_and_stays_visible(self) -> None:
        self.assertFalse(self.succeeds(action="[ $target != chaos ]"))
        self.assert_row("chaos", self.first_commit, "failed")
        self.assertTrue(self.succeeds())
        self.assertEqual(self.called_targets(), ["chaos"])
        self.assert_row("chaos", self.first_commit, "passed after a failure")

    def test_results_keep_their_commit_after_a_fix_and_do_not_count_for_the_next_version(self) -> None:
        self.assertTrue(self.succeeds())
        (self.root / "fix").touch()
        self.assertFalse(self.succeeds("--status"))
        fix = self.commit()
        self.assertTrue(self.succeeds("soak"))
        self.assert_row("soak", fix, "passed")
        self.assert_row("chaos", self.first_commit, "passed")
        self.assertTrue(self.succeeds("--status"))
        self.set_version("1.1.0")
        self.commit()
        self.assertFalse(self.succeeds("--status"))

    def test_a_change_during_a_check_discards_its_result(self) -> None:
        self.succeeds("check", "soak", action="[ $target = check ] || touch edit")
        self.assertEqual(self.called_targets(), ["check", "soak"])
        self.assert_row("soak", "", "not run")

    def test_a_fresh_clone_has_no_earlier_build(self) -> None:
        self.succeeds("demo", "soak", action="[ ! -e target ]")
        self.assert_row("demo", self.first_commit, "passed")
        self.assert_row("soak", self.first_commit, "failed")

    def assert_all_pass_in_separate_invocations(self, targets: list[str], action: str) -> None:
        invocations = [self.start(target, action=action) for target in targets]
        for invocation in invocations:
            invocation.wait()
        for target in targets:
            self.assert_row(target, self.first_commit, "passed")

    def test_independent_checks_run_at_the_same_time(self) -> None:
        wait_for_both = """timeout 60 sh -c 'until [ $(wc -l <"$CALLS") = 2 ]; do sleep 0.05; done'"""
        self.assert_all_pass_in_separate_invocations(["soak", "test-s3"], wait_for_both)

    def test_checks_that_replace_the_same_binary_take_turns(self) -> None:
        require_alone = "mkdir target/busy && sleep 0.5 && rmdir target/busy"
        self.assert_all_pass_in_separate_invocations(["sabotage", "test-s3"], require_alone)


if __name__ == "__main__":
    unittest.main()
