"""The recipes for OpenTofu and Ansible, with the real tools."""

import json
import shutil
import signal
import unittest
from collections.abc import Callable
from pathlib import Path

from lab import LOST, Recipe, until

CONFIGURATION = """
resource "terraform_data" "quick" {}

resource "terraform_data" "slow" {
  depends_on = [terraform_data.quick]
  provisioner "local-exec" {
    command = "exec ./provision"
  }
}
"""

PLAYBOOK = """
- hosts: all
  gather_facts: false
  tasks:
    - command: "{{ playbook_dir }}/task"
    - raw: "echo {{ inventory_hostname }} >> {{ playbook_dir }}/finished"
"""

INVENTORY = """
[web]
web1
[db]
db1
[all:vars]
ansible_host=127.0.0.1
ansible_python_interpreter=/usr/bin/python3
ansible_pipelining=true
"""


@unittest.skipUnless(shutil.which("tofu"), "OpenTofu is not installed")
class OpenTofu(Recipe):
    heading = "Terraform and OpenTofu"
    lock = "tf-prod"
    program = "provision"

    def setUp(self) -> None:
        super().setUp()
        (self.folder / "main.tf").write_text(CONFIGURATION)
        self.output("tofu", "init")
        self.holder = self.start()
        self.first = self.job(1)
        self.waiter = self.queue()

    def assert_the_next_completes(self, status: int) -> None:
        self.assert_status(self.holder, status)
        second = self.job(2)
        self.assertFalse(self.first.alive())
        second.end()
        self.assert_status(self.waiter, 0)
        state = json.loads((self.folder / "terraform.tfstate").read_text())
        self.assertEqual([resource["name"] for resource in state["resources"]], ["quick", "slow"])

    def assert_state_was_saved(self) -> None:
        self.assertIn("Gracefully shutting down", self.log())
        self.assertNotIn("Two interrupts", self.log())
        self.assertEqual(self.log().count("terraform_data.quick: Creating"), 1)

    def test_a_cancelled_apply_saves_its_state_for_the_next(self) -> None:
        self.signal_holder(signal.SIGINT)
        self.assert_the_next_completes(1)
        self.assert_state_was_saved()

    def test_the_next_apply_completes_after_a_killed_one(self) -> None:
        self.signal_holder(signal.SIGKILL)
        self.assert_the_next_completes(137)

    def test_an_apply_that_loses_the_lock_saves_its_state_for_the_next(self) -> None:
        self.kick()
        self.assert_the_next_completes(LOST)
        self.assert_state_was_saved()


class Ansible(Recipe):
    """The target is the container's own sshd."""

    heading = "Ansible"
    lock = "ansible-web"
    program = "task"

    def setUp(self) -> None:
        super().setUp()
        keys = Path.home() / ".ssh"
        keys.mkdir(exist_ok=True)
        self.output("ssh-keygen", "-t", "ed25519", "-N", "", "-f", f"{keys}/id_ed25519")
        shutil.copy(keys / "id_ed25519.pub", keys / "authorized_keys")
        (keys / "known_hosts").write_text("127.0.0.1 " + Path("/etc/ssh/ssh_host_ed25519_key.pub").read_text())
        (self.folder / "site.yml").write_text(PLAYBOOK)
        (self.folder / "hosts").write_text(INVENTORY)
        self.env["ANSIBLE_INVENTORY"] = "hosts"

    def test_no_further_task_starts_and_ssh_keeps_no_lock(self) -> None:
        holder = self.start()
        mishaps: list[tuple[Callable[[], None], int]] = [
            (lambda: self.signal_holder(signal.SIGKILL), 137),
            (lambda: self.signal_holder(signal.SIGTERM), 143),
            (self.kick, LOST),
        ]
        for count, (mishap, status) in enumerate(mishaps, 1):
            task = self.job(count)
            waiter = self.queue()
            mishap()
            self.assert_status(holder, status)
            self.job(count + 1)
            self.assertTrue(task.alive(), "the page warns that the task on the target goes on")
            task.end()
            holder = waiter
        self.job(4).end()
        self.assert_status(holder, 0)
        self.assertEqual((self.folder / "finished").read_text(), "web1\n")
        until(lambda: not self.listed("holders"))
        (connection,) = (Path.home() / ".ansible/cp").iterdir()
        self.assert_status(self.spawn("ssh", "-S", str(connection), "-O", "exit", "127.0.0.1"), 0)
