"""Asks the real programs whether they know the commands and options that messages name."""

import re

from messages import PLACEHOLDER, Message
from shell import Shell, new_shell

USAGE_STATUS = 64
# A command ends where the sentence goes on: at the first lower-case word after its verb.
COMMAND = re.compile(
    r"(?<!the )(?<!of )(?<!reload )(?<!restart )\bdistrilock (?:pool |cert |access )?[a-z-]+"
    r"(?: (?:--?[a-z][\w-]*|[A-Z]+\b|\d\w*|'[^']*'))*"
)
OF_OTHER_PROGRAMS = re.compile(r"\b(systemctl|journalctl) [^;,]*")
OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*")


def faults(messages: list[Message], unfollowed: list[Message]) -> list[str]:
    """Checks the options of all messages, and the commands of those that no scenario follows."""
    found = []
    with new_shell() as shell:
        known = known_options(shell)
        for message in messages:
            options = OPTION.findall(OF_OTHER_PROGRAMS.sub("", message.text))
            found += [f"{message}\nthere is no option {option}" for option in options if option not in known]
        for message in unfollowed:
            text = PLACEHOLDER.sub("N", message.text.replace("{DISTRILOCK}", "distrilock"))
            for command in COMMAND.findall(text):
                # Without a daemon or DIR, a command that is understood fails in another way.
                outcome = shell.run(re.sub(r"\bN\b", "1", command).replace("HOST", "127.0.0.1:1"))
                if outcome.status in (USAGE_STATUS, None):
                    found.append(f"{message}\n$ {command}\n{outcome.err}")
    return found


def known_options(shell: Shell) -> set[str]:
    # Unlike the help, these scripts have no prose in which a removed option could survive.
    scripts = shell.run("distrilock completions elvish; distrilock completions elvish distrilockd").out
    return set(re.findall(r"cand (--[a-z-]+)", scripts))
