"""Somebody adds a wrong example to a page, and the checks report it."""

import unittest

from collect import in_page
from main import check, parse
from stage import WrongError

WRONG = {
    "distrilock lock --until-exit -n x\n./job.sh": "works while a competitor holds x",
    "distrilock run -n x ./job.sh || ./job.sh": "works while a competitor holds x",
    "distrilock lock --until-signal x &\nwhile distrilock peek -q x; do :; done\n./job.sh\nkill $!\nwait": (
        "works while a competitor holds x"
    ),
    "distrilock wait x\n./job.sh": "works without its lock",
    "distrilock peek x && distrilock run x ./job.sh": "neither waits nor gives up",
    "distrilock run --no-such-option x ./job.sh": "exits with 64",
    "distrilock pause x --reason y && distrilock run -q -n x ./job.sh || :": "works 0 times",
    "distrilock ls /srv/new": "nothing runs it",
}


class Checks(unittest.TestCase):
    def test_wrong_examples_fail(self) -> None:
        for script, complaint in WRONG.items():
            (example,) = in_page("new.md", f"```sh\n{script}\n```\n")
            with self.subTest(script), self.assertRaisesRegex(WrongError, complaint):
                check(example)

    def test_wrong_words_do_not_parse(self) -> None:
        for line in ("distrilock doctr", "distrilock run -w soon x -- true", "sudo distrilockd --opne"):
            with self.subTest(line), self.assertRaises(WrongError):
                parse(line)

    def test_examples_are_found_in_blocks_and_sentences(self) -> None:
        page = "Try `distrilock run a -- b`.\n\n    distrilock ls\n\n```ini\nExecStart=/bin/distrilock ping\n```\n"
        self.assertEqual(len(list(in_page("new.md", page))), 3)


if __name__ == "__main__":
    unittest.main()
