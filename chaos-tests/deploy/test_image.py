"""The image that the container file builds."""

import unittest

from containers import IMAGE_CONFIG, IMAGE_USER_ID, Container, ContainerSpec


class ImageTest(unittest.TestCase):
    def test_both_programs_find_their_libraries_and_the_user_is_not_root(self):
        self.assertNotEqual(IMAGE_USER_ID, 0)
        for command in [[*IMAGE_CONFIG["Entrypoint"], "--version"], ["docent-chaos", "list"]]:
            container = Container(ContainerSpec("image", command))
            self.assertEqual(container.wait(), 0, container.log_file.read_text())

    def test_docent_admin_says_where_it_works(self):
        container = Container(ContainerSpec("admin", ["docent-admin", "status"]))
        self.assertEqual(container.wait(), 2)
        self.assertIn("in a coordinator's container", container.log_file.read_text())
