"""A node installs every package that it imports, and runs no other code."""

import ast
import re
import sys
import tomllib
from collections.abc import Iterator
from graphlib import TopologicalSorter
from importlib.metadata import packages_distributions

from tests.support.paths import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
SOURCES = [path for top in ("swarm", "simulator") for path in (ROOT / top).rglob("*.py")]
# Maps the code that nodes don't run to the extra that has its packages.
EXTRA_BY_PATH = {"swarm/gateways/certificates": "certificates", "simulator/hunt.py": "dev"}
# Python 3.14 adds `compression`. Older versions use a backport.
STANDARD_MODULES = sys.stdlib_module_names | {"compression"}


def declared(requirements: list[str]) -> set[str]:
    return {normalize(re.split(r"[^\w.-]", requirement)[0]) for requirement in requirements}


def normalize(name: str) -> str:
    return re.sub(r"[_.]", "-", name).lower()


def walk_statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield all statements. `ast.walk` would spend most of its time on expressions."""
    yield node
    for field in ("body", "orelse", "handlers", "finalbody", "cases"):
        for child in getattr(node, field, ()):
            yield from walk_statements(child)


def imported_modules(source: str) -> set[str]:
    """Return the top-level names of all imports, including those inside functions."""
    names: list[str] = []
    for node in walk_statements(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            names.append(node.module)
    return {name.partition(".")[0] for name in names}


def test_declared_packages_are_the_imported_packages() -> None:
    # The README's tests don't install the certificate service's packages.
    # Python 3.14 doesn't get the backport.
    uninstalled = {"lexicon": ["dns-lexicon"], "backports": ["backports.zstd"]}
    packages_by_module = {**uninstalled, **packages_distributions()}
    imported_by_extra: dict[str, set[str]] = {}
    for path in SOURCES:
        extras = (name for top, name in EXTRA_BY_PATH.items() if path.is_relative_to(ROOT / top))
        imported = imported_by_extra.setdefault(next(extras, ""), set())
        for module in (
            imported_modules(path.read_text()) - STANDARD_MODULES - {"swarm", "simulator"}
        ):
            imported.update(map(normalize, packages_by_module.get(module, [module])))

    on_nodes = declared(PROJECT["dependencies"])
    assert imported_by_extra.pop("") == on_nodes
    for extra, imported in imported_by_extra.items():
        assert imported <= on_nodes | declared(PROJECT["optional-dependencies"][extra])
    in_image = (ROOT / "deploy/certificates/requirements.in").read_text().splitlines()
    assert imported_by_extra["certificates"] == declared(in_image) - {""}


def test_no_files_of_swarm_import_each_other() -> None:
    """Imports inside functions and under TYPE_CHECKING count too, and so do longer cycles."""
    path_by_module = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in (ROOT / "swarm").rglob("*.py")
    }
    imports = TopologicalSorter[str]()
    for module, path in path_by_module.items():
        for node in walk_statements(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imports.add(module, *(alias.name for alias in node.names))
            elif isinstance(node, ast.ImportFrom):
                for name in (f"{node.module}.{alias.name}" for alias in node.names):
                    imports.add(module, name if name in path_by_module else str(node.module))
    imports.prepare()  # This raises CycleError, which names the files.


def test_child_processes_import_nothing_from_current_folder() -> None:
    """Without -P, a swarmd that starts in a checkout would run that code, and not its own."""
    unsafe = re.compile(r'sys\.executable,[\s*(]*"-[mc]"')
    assert [path for path in SOURCES if unsafe.search(path.read_text())] == []


def test_at_most_three_files_of_the_cores_name_traefik() -> None:
    cores = [ROOT / "swarm" / top for top in ("manager", "worker", "model")]
    paths = (path for top in cores for path in top.rglob("*.py"))
    naming = [path for path in paths if "traefik" in path.read_text().lower()]
    assert len(naming) <= 3, naming
