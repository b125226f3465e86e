"""Planted bugs that test the simulator itself, which must find every one of them.

Each was a real bug here or elsewhere, or needs several lines. `make mutate` draws the small ones.
Each module in this package registers its bugs with `simulator.patching` when it is imported.
"""

from importlib import import_module
from pkgutil import iter_modules

from simulator.patching import MUTANTS

__all__ = ["MUTANTS"]

for _module in iter_modules(__path__):
    import_module(f"{__name__}.{_module.name}")
