"""What a leader does between its terms, for threads and tasks alike."""

from __future__ import annotations

import logging
from typing import Optional

from ._base import BaseHeld
from ._errors import DeadlockError, DistrilockError, MismatchError, TooSlowError

#: The first pause before a leader connects again, and the longest, in seconds.
PAUSE_MIN, PAUSE_MAX = 1.0, 8.0

#: Mistakes of the program or of its settings, which no further attempt would fix.
_PERMANENT = (ValueError, PermissionError, FileNotFoundError, DeadlockError, MismatchError, TooSlowError)

_logger = logging.getLogger("distrilock")


class Election:
    """Decides whether to wait for the lock again, and when."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._pause = PAUSE_MIN
        self._logged = ""

    def pause_after(self, held: Optional[BaseHeld], error: Exception) -> Optional[float]:
        """How many seconds to pause after this error; None if it is for the program. `held` is the
        lock, now released, if it was granted."""
        why: Optional[Exception] = error
        if held and held._connection.is_forked():
            # A child of the work has come back here. Only its parent is a candidate.
            why = None
        elif held:
            # While the lock is held, any error is the work's, even the loss of another lock.
            why = held._grant.lost or held._connection.session.stop()
            self._pause, self._logged = PAUSE_MIN, ""
        elif not isinstance(error, DistrilockError) or isinstance(error, _PERMANENT):
            why = None
        if why is None:
            return None
        # An outage takes one line, however long it lasts.
        if str(why) != self._logged:
            self._logged = str(why)
            of_work = None if isinstance(error, DistrilockError) else error
            _logger.warning("waiting for the lock %s again: %s", self._name, why, exc_info=of_work)
        pause = self._pause
        self._pause = min(2 * pause, PAUSE_MAX)
        return pause
