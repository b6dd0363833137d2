"""The situations in which entries of corrected.toml apply, where a pattern cannot describe them.
Each function gets a program up to the step that differs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from programs import DAY, HOUR, PERIODS, POOLS, Kind, Step
from scenery import BEGINNING_S
from stage import CHANGES_SETTINGS, Outcome

#: The author of the pauses that the daemon makes by itself.
DAEMON = "distrilockd"


@dataclass(frozen=True)
class Played:
    """A step, and how it ended with the release and today."""

    step: Step
    old: Outcome
    new: Outcome


def _row(settings: list[Any], name: str) -> Any:
    return next((row for row in settings if row["name"] == name), {})


def _pauses(settings: list[Any], name: str, member: str | None = None) -> list[Any]:
    return [pause for pause in _row(settings, name).get("pauses", []) if pause.get("member") == member]


def _members(settings: list[Any]) -> set[tuple[str, str]]:
    """Each pool with each of its members."""
    return {(row["name"], member["name"]) for row in settings for member in row.get("members", [])}


def _own_pauses_of_namesakes(last: Played) -> list[Any]:
    """The pauses of members that are called like the step's lock, and were not made with the lock's."""
    settings = last.new.settings_before
    lock = last.step.arguments[0]
    of_lock = {pause["since_unix_ms"] for pause in _pauses(settings, lock)}
    pauses = [pause for row in settings for pause in _pauses(settings, row["name"], lock)]
    return [pause for pause in pauses if pause["since_unix_ms"] not in of_lock]


def namesake_has_its_own_pause(played: list[Played]) -> bool:
    """Somebody has paused the member, apart from the lock."""
    return any(pause["by"] != DAEMON for pause in _own_pauses_of_namesakes(played[-1]))


def namesake_has_failed(played: list[Played]) -> bool:
    """--pause-after has paused the member."""
    pauses = _own_pauses_of_namesakes(played[-1])
    return any(pause["by"] == DAEMON and "failed" in pause["reason"] for pause in pauses)


def job_was_skipped_after_a_key(played: list[Played]) -> bool:
    """The release has not run the job, and an earlier run with the same names has stated a key."""
    if played[-1].old.variables:
        return False
    names = played[-1].step.arguments
    earlier = (each.step for each in played[:-1] if each.step.arguments == names)
    return any(step.values("--once-for") or step.values("--once-for-success") for step in earlier)


def listed_host_exists(played: list[Played]) -> bool:
    """A step has run on the host that the lists name, so its jobs have somewhere to run."""
    return any(each.step.domain == "example.com" for each in played)


def listed_host_is_unknown(played: list[Played]) -> bool:
    return not listed_host_exists(played)


def _left(each: Played) -> set[tuple[str, str]]:
    if each.step.verb[:1] != ("pool",):
        return set()
    return _members(each.new.settings_before) - _members(each.new.settings)


def _gained(each: Played) -> set[tuple[str, str]]:
    return _members(each.new.settings) - _members(each.new.settings_before)


def _removes_whole_pool(step: Step) -> bool:
    return step.verb == ("pool", "rm") and len(step.arguments) == 1


def paused_member_moves(played: list[Played]) -> bool:
    """A pool gains a member that has left another one with a pause. If that whole pool was removed
    first, the member is a new one of the same name."""
    last = played[-1]
    gained = {member for _, member in _gained(last)}
    for each in played:
        if _removes_whole_pool(each.step):
            continue
        for pool, member in _left(each):
            if member in gained and _pauses(last.new.settings_before, pool, member):
                return True
    return False


def namesake_of_a_removed_pools_member_arrives(played: list[Played]) -> bool:
    """A pool gains a member whose name has a pause in a pool that an earlier step has removed whole."""
    last = played[-1]
    gained = {member for _, member in _gained(last)}
    for each in played[:-1]:
        if not _removes_whole_pool(each.step) and each.step.verb != ("pool", "apply"):
            continue
        for pool, member in _left(each):
            is_removed = not _row(each.new.settings, pool).keys() - {"name", "pauses"}
            if is_removed and member in gained and _pauses(last.new.settings_before, pool, member):
                return True
    return False


def warns_only_of_a_lost_pause(played: list[Played]) -> bool:
    """The release has said nothing but that a member's pause does not apply in its new pool."""
    return all("does not apply in" in line for line in played[-1].old.errors.splitlines())


def _in_use(played: list[Played], pool: str, member: str) -> bool:
    """Whether a holder has got this member since the daemon started."""
    for each in reversed(played):
        if each.step.kind in (Kind.RESTART, Kind.RESET):
            break
        if each.new.status != "holds":
            continue
        # A holder that names the pool as a lock has all of it.
        names = each.new.variables.get("DISTRILOCK_LOCK", "").split(",")
        if pool in each.step.values("--pool"):
            if member in _granted(each.new):
                return True
        elif pool in names or pool in each.step.values("--lease"):
            return True
    return False


def busy_member_moves(played: list[Played]) -> bool:
    """A pool gains a member that a job still has from a pool that it has left."""
    gained = {member for _, member in _gained(played[-1])}
    left = {pair for each in played for pair in _left(each)}
    return any(member in gained and _in_use(played, pool, member) for pool, member in left)


def busy_member_stays_elsewhere(played: list[Played]) -> bool:
    """A pool loses a member that a job has, and another pool has listed that name all along."""
    last = played[-1]
    kept = {member for _, member in _members(last.new.settings_before) & _members(last.new.settings)}
    return any(member in kept and _in_use(played, pool, member) for pool, member in _left(last))


def job_has_member_from_another_pool(played: list[Played]) -> bool:
    """The member that the step names is in use, by a pool that the step does not name."""
    *named, member = played[-1].step.arguments
    return any(_in_use(played, pool, member) for pool in POOLS if pool not in named)


def _latest_settings(played: list[Played]) -> list[Any]:
    """Today's settings as they were last listed before the last step."""
    if played[-1].new.settings_before:
        return played[-1].new.settings_before
    for each in reversed(played[:-1]):
        if each.step.kind in (Kind.RESTART, Kind.RESET):
            return each.new.rows
        if each.step.verb in CHANGES_SETTINGS:
            return each.new.settings
    return []


def whole_pool_awaits_a_moved_member(played: list[Played]) -> bool:
    """The step, or a waiter that it lets go, names as a lock a pool that has the pause of a move."""
    last = played[-1]
    waiters = [each.step for each in played if each.step.label in last.new.waiters]
    for step in last.step, *waiters:
        words = [*step.arguments, *step.values("--lease"), step.outer or ""]
        for pool in {name for word in words for name in word.split(",")}.intersection(POOLS):
            pauses = _row(_latest_settings(played), pool).get("pauses", [])
            if any(pause["reason"].startswith("moved while") for pause in pauses):
                return True
    return False


def _granted(outcome: Outcome) -> list[str]:
    """The members that a step has got."""
    if members := outcome.variables.get("DISTRILOCK_MEMBER"):
        return members.split(",")
    locks = [lock for row in outcome.rows if isinstance(row, dict) for lock in row.get("locks", [])]
    return [member["name"] for lock in locks for member in lock.get("members", [])]


def _may_have(step: Step, pool: Any, name: str) -> bool:
    """Whether the step's options allow this member of the pool."""
    member = next((each for each in pool.get("members", []) if each["name"] == name), None)
    if member is None or name in step.values("--except"):
        return False
    if step.values("--member") and name not in step.values("--member"):
        return False
    for condition in step.values("--where"):
        key, _, value = condition.partition("=")
        if member.get("labels", {}).get(key) != (value or "true"):
            return False
    return True


@dataclass(frozen=True)
class Exchange:
    """The release has granted one member of a pool, and today's daemon another that fits as well."""

    pool: Any
    old: str
    new: str


def _exchange(last: Played) -> Exchange | None:
    old = _granted(last.old)
    new = _granted(last.new)
    if len(old) != len(new) or old == new:
        return None
    pool = _row(last.new.settings_before, last.step.values("--pool")[0])
    if not all(_may_have(last.step, pool, member) for member in new):
        return None
    return next(Exchange(pool, *pair) for pair in zip(old, new, strict=True) if pair[0] != pair[1])


def _is_under_repair(pool: Any, member: str) -> bool:
    return any(pause.get("repair") for pause in _pauses([pool], pool["name"], member))


def member_under_repair_is_spared(played: list[Played]) -> bool:
    """The release has granted a member under repair, and today's daemon a sound one."""
    exchange = _exchange(played[-1])
    if exchange is None:
        return False
    return _is_under_repair(exchange.pool, exchange.old) and not _is_under_repair(exchange.pool, exchange.new)


def _last_release(played: list[Played], pool: str, member: str) -> tuple[int, int]:
    """When the member was last released, as a key for sorting. A restart ends the holders, the
    latest first."""
    last = (-1, 0)
    for index, each in enumerate(played):
        if pool not in each.step.values("--pool") or member not in _granted(each.new):
            continue
        ended = index
        if each.new.status == "holds":
            while ended < len(played) and played[ended].step.kind != Kind.RESTART:
                ended += 1
        last = max(last, (ended, -index))
    return last


def member_has_rested_longer(played: list[Played]) -> bool:
    """Today's daemon has granted a member that was released before the one that the release chose."""
    exchange = _exchange(played[-1])
    if exchange is None or exchange.pool.get("fixed_order"):
        return False
    pool = exchange.pool["name"]
    return _last_release(played[:-1], pool, exchange.new) < _last_release(played[:-1], pool, exchange.old)


def _place(outcome: Outcome, label: str) -> int:
    """A job that never starts comes after all others."""
    return outcome.order.index(label) if label in outcome.order else len(outcome.waiters)


def waiter_for_paused_member_is_overtaken(played: list[Played]) -> bool:
    """A job that waits for a pool with a paused member starts later than it did. One with
    --skip-if-busy keeps its name, and so its place."""
    last = played[-1]
    for step in (each.step for each in played if each.step.kind == Kind.WAITER):
        if step.values("--skip-if-busy") or _place(last.new, step.label) <= _place(last.old, step.label):
            continue
        for name in step.values("--pool"):
            pool = _row(last.new.settings_before, name)
            if any(_may_have(step, pool, pause.get("member", "")) for pause in pool.get("pauses", [])):
                return True
    return False


def _period_s(step: Step) -> int:
    return PERIODS[step.values("--once-per")[0]]


def _has_wrong_date(step: Step) -> bool:
    """Whether the clock of a story's host is off by more than half the period, or than twelve hours."""
    return step.scene is not None and abs(step.scene.ahead_s) > min(_period_s(step) // 2, 12 * HOUR)


def date_is_wrong(played: list[Played]) -> bool:
    return _has_wrong_date(played[-1].step)


def _follows_in_same_period(played: list[Played]) -> bool:
    """Whether today's command has run the story's job before in this period, by the true time."""
    last = played[-1].step
    for each in played[:-1]:
        if last.scene and each.step.scene and each.step.arguments == last.arguments and each.new.variables:
            periods = {(BEGINNING_S + scene.after_s) // _period_s(last) for scene in (each.step.scene, last.scene)}
            if len(periods) == 1:
                return True
    return False


def wrong_date_repeats_a_run(played: list[Played]) -> bool:
    """Today's command skips a job that has run in this period, and one of its hosts has a wrong date."""
    if played[-1].new.variables:
        return False
    return _follows_in_same_period(played) and any(_has_wrong_date(each.step) for each in played)


def wrong_date_costs_a_run(played: list[Played]) -> bool:
    """An earlier run had a date that was ahead, and the job has not run in this period."""
    wrong_scenes = [each.step.scene for each in played[:-1] if _has_wrong_date(each.step)]
    return not _follows_in_same_period(played) and any(scene and scene.ahead_s > 0 for scene in wrong_scenes)


def certificate_is_young(played: list[Played]) -> bool:
    """More than a third of its life is left."""
    scene = played[-1].step.scene
    if scene is None or scene.certificate is None:
        return False
    return 3 * scene.after_s < 2 * scene.certificate.days * DAY


def certificate_ends_soon(played: list[Played]) -> bool:
    """It is in the last third of its life, and ends within a week or the period of a daily or rarer job."""
    step = played[-1].step
    if step.scene is None or step.scene.certificate is None or certificate_is_young(played):
        return False
    left_s = step.scene.certificate.days * DAY - step.scene.after_s
    return _period_s(step) >= DAY and left_s <= max(7 * DAY, _period_s(step))


SITUATIONS: dict[str, Callable[[list[Played]], bool]] = {
    situation.__name__: situation
    for situation in (
        namesake_has_its_own_pause,
        namesake_has_failed,
        job_was_skipped_after_a_key,
        listed_host_exists,
        listed_host_is_unknown,
        paused_member_moves,
        namesake_of_a_removed_pools_member_arrives,
        warns_only_of_a_lost_pause,
        busy_member_moves,
        busy_member_stays_elsewhere,
        job_has_member_from_another_pool,
        whole_pool_awaits_a_moved_member,
        member_under_repair_is_spared,
        member_has_rested_longer,
        waiter_for_paused_member_is_overtaken,
        date_is_wrong,
        wrong_date_repeats_a_run,
        wrong_date_costs_a_run,
        certificate_is_young,
        certificate_ends_soon,
    )
}
