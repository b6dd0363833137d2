"""Explains an unknown keyword argument. Python's own error would name a function inside this
package, and not say what to write instead."""

from __future__ import annotations

import functools
import inspect
from typing import Any, Callable, Iterable, List, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., Any])

#: What threading, filelock, redis-py and our other libraries call the limit of a wait.
_TIME_LIMITS = ("timeout", "timeout_ms", "blocking_timeout", "wait", "wait_ms", "waitMs")


def options_of(*functions: Callable[..., object]) -> List[str]:
    """The keywords that these functions name in their signatures."""
    names: List[str] = []
    for function in functions:
        for name, parameter in inspect.signature(function).parameters.items():
            is_keyword = parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
            if is_keyword and name != "self" and name not in names:
                names.append(name)
    return names


def check(call: str, given: Iterable[str], options: List[str]) -> None:
    """Raises a TypeError that names an unknown keyword, but never its value, which may be a token."""
    for name in given:
        if name not in options and name != "self":
            # It begins as Python's own does, since programs look for those words.
            problem = f"{call}() got an unexpected keyword argument {name!r}"
            raise TypeError(f"{problem}{_remedy(name, options)}; its options are: {', '.join(options)}")


def _remedy(name: str, options: List[str]) -> str:
    if name == "blocking" and "wait" in options:
        return "; it waits unless you tell it not to: use wait=0 to try once"
    if name == "pool" and "take" in options:
        return '; use distrilock.Pool("NAME") in place of the name of a lock'
    if name not in _TIME_LIMITS:
        return ""
    if "wait" in options:
        return "; use wait=SECONDS to limit the wait for the lock"
    if "timeout" in options:
        return "; use timeout=SECONDS to limit the wait for the lock"
    return "; pass wait=SECONDS to lock() to limit a wait, or use connect_timeout=SECONDS to limit connecting"


def _evaluated_signature(function: Callable[..., object]) -> inspect.Signature:
    """Its annotations are types and not strings, since signature(eval_str=True) returns a
    `__signature__` as it is."""
    signature = inspect.signature(function)
    hints = {name: eval(text, function.__globals__) for name, text in function.__annotations__.items()}
    parameters = [each.replace(annotation=hints.get(each.name, each.empty)) for each in signature.parameters.values()]
    return signature.replace(parameters=parameters, return_annotation=hints["return"])


def checked(call: str, *passes_to: Callable[..., object]) -> Callable[[Function], Function]:
    """Makes a function check its keywords; `passes_to` is what gets its `**options`. Unlike a new
    `**unknown`, this keeps the signature, so that type checkers still find the mistake."""

    def decorate(function: Function) -> Function:
        options = options_of(function, *passes_to)

        @functools.wraps(function)
        def checking(*arguments: object, **keywords: object) -> object:
            if keywords:
                check(call, keywords, options)
            return function(*arguments, **keywords)

        # getfullargspec() does not follow __wrapped__, but reads this.
        vars(checking)["__signature__"] = _evaluated_signature(function)
        return cast(Function, checking)

    return decorate
