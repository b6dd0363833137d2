"""Programs: short sequences of command lines, which a seed chooses from a release's vocabulary."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum
from random import Random

from vocabulary import Option, Verb

HOUR = 3600
DAY = 24 * HOUR

#: The values of --once-per in stories, each with its seconds.
PERIODS = {"hour": HOUR, "day": DAY, "1h": HOUR, "1d": DAY, "30d": 30 * DAY}

#: `web1` is a lock and a member, and `rig` a lock and a pool.
NAMES = ("rig", "rig", "web1", "web1", "job", "perf")
POOLS = ("rig", "rig", "rig", "perf")
MEMBERS = ("web1", "web1", "web2")
HOSTS = ("db1", "db1.example.com", "db1.example.com", "db2", "*", "@job")

#: Values by flag, or else by placeholder. No time is near to that which a command takes.
VALUES = {
    "--wait": ("0.2",),
    "--retry": ("0.05",),
    "--jitter": ("0.01",),
    "--min-hold": ("0",),
    "--after": ("0", "1"),
    "--kill-after": ("1", "5"),
    "--since": ("1h", "-1h"),
    "--on-lost": ("kill", "warn", "signal:TERM"),
    "--sort": ("name", "age", "waiters"),
    "--reason": ("broken", "backup"),
    "--lease": ("rig", "web1", "job=1:2"),
    "TIME": ("1h", "2h"),
    "N": ("1", "2", "2"),
    "STATUS": ("9",),
    "TEXT": ("text",),
    "KEY": ("v1", "v2"),
    "SIG": ("INT",),
    "WHO": ("me", "unix:nobody"),
    "POOL": POOLS,
    "KEY[=VALUE]": ("board", "board=arm"),
    "KEY=VALUE": ("board=arm",),
    "MEMBER[,...]": MEMBERS,
    "HOSTS": HOSTS,
    "HOST[,HOST...]": HOSTS[:-1],
    "NAME": NAMES,
    "SESSION|NAME": NAMES,
    "NAME[,NAME...]": (*NAMES, "job,rig", "job,web1"),
    "PATTERN": (*NAMES, "*", "web*"),
    "NAME|PATTERN": (*NAMES, *NAMES, "*", "web*"),
    "MEMBER": MEMBERS,
    "MEMBER|KEY=VALUE": MEMBERS,
    "FILE": ("pools.toml",),
}

#: How much more often than others these verbs come.
WEIGHTS = {("run",): 10, ("pause",): 6, ("resume",): 4, ("pool", "set"): 2, ("peek",): 2, ("history",): 2}

#: Many programs begin with some of these lines, so that their names mean something.
BEGINNINGS = (
    ("rig", "web1"),
    ("rig", "web1", "board=arm", "web2"),
    ("rig", "web1", "web2", "--order", "fixed"),
    ("rig", "web1", "web2", "--pause-after", "1"),
    ("perf", "web1"),
    ("perf", "--size", "2"),
    ("job", "--hosts", "db1.example.com"),
    ("rig", "--hosts", "db2"),
    ("web1", "--hosts", "db2"),
)

#: Some go on with a pause of one of these.
PAUSES = (("rig", "web1"), ("rig", "web1"), ("perf", "web1"), ("web1",), ("rig",))

#: The domains that /etc/hosts may give the host db1.
DOMAINS = ("localdomain", "example.com", "example.org")

#: What a waiter may ask for beside its name, each with its chance. None lets two of them run at once.
WAITER_OPTIONS = (
    ((("--pool", "rig"),), 0.2),
    ((("--pool", "rig"), ("--member", "web1")), 0.5),
    ((("--lease", "perf"),), 0.15),
    ((("--priority", "2"),), 0.15),
    ((("--skip-if-busy",),), 0.1),
)


class Kind(Enum):
    """What a step does. The value is how it is shown."""

    COMMAND = "{}"
    FAILING_JOB = "{} -- sh -c 'env; exit 3'"
    JOB = "{} -- env"
    HOLDER = "{} -- sleep 1000 &"
    WAITER = "{} -- sh -c 'echo {label} >>order' &"
    UNBLOCK = "# end the holders, resume everything, and wait for the other jobs"
    RESTART = "# end the jobs, and restart the daemon"
    RESET = "# end the jobs, stop the daemon, delete both copies of the settings, and start it"
    EXPORT = "distrilock pool export >pools.toml"


@dataclass(frozen=True)
class Certificate:
    """The one certificate of a story that is short-lived. It is made when the story begins."""

    #: `client` or `daemon`.
    owner: str
    days: int


@dataclass(frozen=True)
class Scene:
    """When and where a step of a story runs."""

    #: The true time since the story began.
    after_s: int
    #: How far the clock of the step's host is ahead of that.
    ahead_s: int = 0
    #: If there is one, the step connects with TLS.
    certificate: Certificate | None = None

    def __str__(self) -> str:
        text = f"after {timedelta(seconds=self.after_s)}"
        if self.ahead_s:
            direction = "ahead" if self.ahead_s > 0 else "behind"
            text += f", on a host whose clock is {timedelta(seconds=abs(self.ahead_s))} {direction}"
        if self.certificate:
            text += f", with the {self.certificate.owner}'s {self.certificate.days}-day certificate"
        return text


@dataclass(frozen=True)
class Step:
    kind: Kind
    verb: tuple[str, ...] = ()
    #: Each is a flag, perhaps with its value.
    options: tuple[tuple[str, ...], ...] = ()
    arguments: tuple[str, ...] = ()
    #: It runs on a host db1 with this domain.
    domain: str | None = None
    #: It runs inside a run of this lock.
    outer: str | None = None
    #: What a waiter is called in the order of starts.
    label: str = ""
    #: Either all steps of a program have one, or none has.
    scene: Scene | None = None

    def values(self, flag: str) -> list[str]:
        """The values that it gives this option."""
        return [option[-1] for option in self.options if option[0] == flag]

    def words(self) -> list[str]:
        """The arguments of the command, without the job."""
        options = ["=".join(option) for option in self.options]
        inner = [*self.verb, *options, *self.arguments]
        if self.values("--pool"):
            # A name after --pool is refused.
            inner = [*self.verb, *self.arguments, *options]
        return ["run", "-w", "0.2", self.outer, "--", "distrilock", *inner] if self.outer else inner

    def __str__(self) -> str:
        line = self.kind.value.format(shlex.join(["distrilock", *self.words()]), label=self.label)
        if self.scene:
            return f"{line}  # {self.scene}"
        return f"{line}  # on db1.{self.domain}" if self.domain else line

    def simpler(self) -> Iterator[Step]:
        """The same step with one thing less."""
        if self.domain:
            yield replace(self, domain=None)
        if self.outer:
            yield replace(self, outer=None)
        for index, option in enumerate(self.options):
            if option[0] != "--wait":
                yield replace(self, options=self.options[:index] + self.options[index + 1 :])


def _value(random: Random, option: Option) -> tuple[str, ...]:
    if option.placeholder is None:
        return (option.flag,)
    values = option.choices or VALUES.get(option.flag) or VALUES[option.placeholder]
    return option.flag, random.choice(values)


def _arguments(random: Random, verb: Verb) -> tuple[str, ...]:
    arguments = []
    for placeholder in verb.arguments:
        is_optional = placeholder.startswith("[")
        if is_optional and random.random() < 0.6:
            break
        placeholder = placeholder.removesuffix("...")
        if placeholder.startswith(("<", "[")):
            placeholder = placeholder[1:-1]
        arguments.append(random.choice(VALUES[placeholder]))
    return tuple(arguments)


def _step(random: Random, verb: Verb, favourites: set[str]) -> Step:
    flags = {*verb.required}
    flags.update(option.flag for option in verb.options if option.flag in favourites and random.random() < 0.4)
    flags.update(option.flag for option in random.sample(verb.options, random.choice((0, 0, 1))))
    for flag, chance in ("--json", 0.7), ("--pool", 0.3):
        if random.random() < chance:
            flags.add(flag)
    # Nothing may wait for a holder that never ends. `try` and `pause` do not wait by default.
    if "--nonblock" not in flags and verb.words not in (("try",), ("pause",)):
        flags.add("--wait")
    options = tuple(_value(random, option) for option in verb.options if option.flag in flags)
    arguments = _arguments(random, verb)
    if "--pool" in flags and verb.option("--pool") and random.random() < 0.7:
        arguments = ()
    kind = Kind.COMMAND
    if verb.words == ("run",):
        kind = random.choices((Kind.JOB, Kind.FAILING_JOB, Kind.HOLDER), (5, 1, 2))[0]
    outer = random.choice(NAMES) if kind != Kind.HOLDER and random.random() < 0.06 else None
    if verb.words == ("kick",):
        # A job that kicks itself ends just as its loss arrives, so its status is random.
        outer = None
    return Step(kind, verb.words, options, arguments, outer=outer)


def _queue(random: Random) -> list[Step]:
    """A pause, and jobs of one name that queue up until nothing is in their way any more."""
    # Earlier steps may keep this host from the pool and from every name but `build`.
    steps = [Step(Kind.COMMAND, ("pool", "set"), arguments=(*random.choice(BEGINNINGS[:2]), "--hosts", "*"))]
    name = random.choice(("build", "build", "build", "job", "web1"))
    paused = random.choices((("rig", "web1"), ("rig",), (name,)), (4, 1, 1))[0]
    steps.append(Step(Kind.COMMAND, ("pause",), (("--reason", "backup"),), paused))
    has_sequence = random.random() < 0.2
    for number, label in enumerate("abc"[: random.randint(2, 3)], 1):
        options = [option for group, chance in WAITER_OPTIONS if random.random() < chance for option in group]
        if has_sequence:
            options.append(("--sequence", str(number)))
        steps.append(Step(Kind.WAITER, ("run",), tuple(dict.fromkeys(options)), (name,), label=label))
    return [*steps, Step(Kind.UNBLOCK)]


def generate(seed: int, verbs: list[Verb]) -> list[Step]:
    """The program of a seed. It prefers a few verbs and options, so that they meet each other."""
    random = Random(seed)
    flags = sorted({option.flag for verb in verbs for option in verb.options})
    favourites = set(random.sample(flags, 6))
    weights = [WEIGHTS.get(verb.words, 1) * random.choice((1, 1, 5)) for verb in verbs]
    domains: list[str | None] = [None]
    if random.random() < 0.3:
        domains = [random.choice(DOMAINS), random.choice(DOMAINS)]
    steps = []
    for arguments in random.sample(BEGINNINGS, random.randint(0, 4)):
        steps.append(Step(Kind.COMMAND, ("pool", "set"), arguments=arguments))
    if random.random() < 0.3:
        steps.append(Step(Kind.COMMAND, ("pause",), (("--reason", "broken"),), random.choice(PAUSES)))
    for verb in random.choices(verbs, weights, k=random.randint(3, 8)):
        if verb.words == ("pool", "apply") and random.random() < 0.7:
            steps.insert(random.randint(0, len(steps)), Step(Kind.EXPORT))
        steps.append(replace(_step(random, verb, favourites), domain=random.choice(domains)))
        if random.random() < 0.04:
            steps.append(Step(random.choice((Kind.RESTART, Kind.RESET))))
    if random.random() < 0.3:
        steps += _queue(random)
    return steps
