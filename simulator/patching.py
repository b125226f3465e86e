"""Temporarily replaces production functions in order to plant bugs and inject exceptions."""

from __future__ import annotations

import functools
import itertools
import sys
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import ModuleType
from typing import Any

# A replacement receives the real function as its first argument, followed by the call's arguments.
Replacement = Callable[..., Any]
Real = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Patch:
    """A replacement for a function, method or property.

    With `every=n`, only every nth call is replaced. With `only_in`, only calls made through that
    module are replaced.
    """

    target: Real | property
    replacement: Replacement
    every: int = 1
    only_in: ModuleType | None = None

    def install(self, undo: ExitStack) -> None:
        """Replace the target until `undo` is closed."""
        real = self.target.fget if isinstance(self.target, property) else self.target
        assert real is not None, "a property has a getter"
        calls = itertools.count(1)

        @functools.wraps(real)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            if next(calls) % self.every:
                return real(*args, **kwargs)
            return self.replacement(real, *args, **kwargs)

        for owner in [self.only_in] if self.only_in else _find_owners(real):
            undo.callback(setattr, owner, real.__name__, vars(owner)[real.__name__])
            setattr(owner, real.__name__, wrapper if real is self.target else property(wrapper))


# Maps each planted bug's name to its patches.
MUTANTS: dict[str, list[Patch]] = {}


def mutant(
    target: Real, *, part_of: str = "", **options: Any
) -> Callable[[Replacement], Replacement]:
    """Register the decorated function as a planted bug that replaces `target`.

    The bug is named after the function, unless `part_of` names another bug to add the patch to.
    `options` are passed to `Patch`.
    """

    def register(replacement: Replacement) -> Replacement:
        name = part_of or replacement.__name__.replace("_", "-")
        MUTANTS.setdefault(name, []).append(Patch(target, replacement, **options))
        return replacement

    return register


def stub(name: str, target: Real | property, *, returns: object, **options: Any) -> None:
    """Register a planted bug in which `target` does nothing except return a constant."""

    def constant(*_args: object, **_kwargs: object) -> object:
        return returns

    MUTANTS.setdefault(name, []).append(Patch(target, constant, **options))


@contextmanager
def patched(patches: Iterable[Patch]) -> Generator[None]:
    """Install the patches for the duration of the `with` block."""
    with ExitStack() as undo:
        for patch in patches:
            patch.install(undo)
        yield


def _find_owners(real: Real) -> list[object]:
    """Return a method's class, or the modules that define or import a function.

    The simulator's own imports are left out, so that its checks keep using the correct function.
    """
    home = sys.modules[real.__module__]
    if class_name := real.__qualname__.rpartition(".")[0]:
        return [getattr(home, class_name)]
    return [
        module
        for path, module in list(sys.modules.items())
        if (module is home or path.startswith(("swarm.manager.", "swarm.worker.")))
        and vars(module).get(real.__name__) is real
    ]
