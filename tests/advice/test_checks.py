"""Each check of the runner can fail."""

import unittest

import syntax
from exceptions import Entry
from main import account
from messages import STRINGS, Message, may_advise
from scenario import Play, parse

RETRY = Message("src/a.rs", 1, "{name} is busy; add --retry {}")
FENCE = Message("src/a.rs", 2, "add --fence")


def played(*steps: str) -> Play:
    play = Play(parse("test", "\n".join(["== a.rs", *steps]))[0], [RETRY, FENCE])
    play.run()
    return play


class Checks(unittest.TestCase):
    def test_advice_is_found_in_each_language_but_not_in_comments(self) -> None:
        for suffix, source in {
            ".rs": '// "add -x"\nf(\'"\', "add \\\n  --retry {}", "done")',
            ".py": '"""add -x"""\nf("add " f"--retry {time}", "done")',
            ".go": '// "add -x"\nf("add " +\n"--retry %v", "done")',
            ".ts": '/** `add -x` */\nf("add " + `--retry ${time}`, "done")',
        }.items():
            found = [(line, text) for line, text in STRINGS[suffix](source) if may_advise(text)]
            self.assertEqual(found, [(2, "add --retry {}")])

    def test_advice_that_is_printed_but_not_quoted_is_reported(self) -> None:
        play = played("! echo 'db is busy; add --retry 1m; add --fence'", "$ ./job «--retry…»", "> ran --retry 1m")
        self.assertEqual(play.failures, [])
        self.assertEqual(account([RETRY, FENCE], [play], []), [f"no scenario follows {FENCE}"])

    def test_wrong_outcomes_are_reported(self) -> None:
        for steps, fault in [
            (["1! true"], "the status is 0"),
            (["$ echo a >&2"], "stderr is not empty"),
            (["$ true ./job"], "did not run"),
            (["$ true", "> a"], "the output lacks"),
            (["! true", "$ «true»"], "is not recommended"),
            (["! echo add --fence", "$ echo add «--fence»"], "still there"),
        ]:
            self.assertIn(fault, "".join(played(*steps).failures))

    def test_an_exception_fits_one_message_and_a_real_test(self) -> None:
        self.assertIn("fits 0", Entry("none", "", "a.rs", "gone").faults([RETRY])[0])
        self.assertIn("fits 2", Entry("none", "", "a.rs", "add").faults([RETRY, FENCE])[0])
        self.assertIn("does not contain", Entry("lab", "labs/run: no such step", "a.rs", "add").faults([RETRY])[0])

    def test_a_pointer_to_the_real_thing_replaces_no_scenario(self) -> None:
        entry = Entry("real", "labs/run: no such step", "a.rs", "--fence")
        faults = "".join(account([FENCE], [], [entry]))
        self.assertIn(f"no scenario follows {FENCE}", faults)
        self.assertIn("does not contain", faults)

    def test_unknown_options_and_incomplete_commands_are_reported(self) -> None:
        wrong = [Message("a.rs", 1, "add --rerty"), Message("a.rs", 2, "run distrilock gc on the server")]
        self.assertEqual(len(syntax.faults(wrong, wrong)), 2)
