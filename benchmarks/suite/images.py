"""Loading, saving and building images. No system sees the same new image twice."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from benchmarks.suite.comparison import API, SDK, Comparison
from benchmarks.suite.systems import System

_DOCKERFILE = """FROM {base}
WORKDIR /app
COPY lock .
RUN cp -r /lib/1? .
COPY assets assets
ENV A=1
COPY main .
RUN cp main built
CMD ["cat", "built"]
"""


def measure_archives(comparison: Comparison) -> None:
    for megabytes in (20, 200):
        _measure_archive(comparison.for_size(megabytes), megabytes)


def _measure_archive(comparison: Comparison, megabytes: int) -> None:
    def write_image(_system: System) -> None:
        comparison.inputs.write_image("loaded:1", megabytes)

    size = f"{megabytes} MB"
    comparison.time_command(f"load of {size}", "$CLI load -i image.tar", "loaded:1", write_image)
    script = "$CLI save -o saved.tar loaded:1"
    comparison.time_command(f"save of {size}", script, before="rm -f saved.tar")
    least = megabytes * 10**6 // 4
    works = {SDK: partial(_save_with_sdk, least), API: partial(_save_with_api, least)}
    comparison.time_calls(f"reading an image of {size}", works, True)


def _save_with_sdk(least_bytes: int, system: System) -> bool:
    return sum(len(part.data) for part in system.client.images.save(["loaded:1"])) > least_bytes


def _save_with_api(least_bytes: int, system: System) -> bool:
    return sum(map(len, system.api.stream("/images/loaded:1/get"))) > least_bytes


def measure_builds(comparison: Comparison) -> None:
    """Time three projects. The first also starts the builder, and the last has a known base."""
    once = replace(comparison, rounds=1)
    for name, megabytes in (("small", 50), ("large", 1000)):
        comparison.inputs.write_image(f"{name}:1", megabytes)
        script = f"$CLI load -i image.tar; $CLI run --rm {name}:1 true"
        once.time_systems(f"load and run of {megabytes} MB", partial(System.run, script=script))
        _measure_project(comparison, f"{name}:1", 1, f"a base of {megabytes} MB")
    _measure_project(comparison, "small:1", 200, "a context of 200 MB")


def _measure_project(comparison: Comparison, base: str, assets_mb: int, what: str) -> None:
    inputs, name = comparison.inputs, comparison.inputs.make_word()
    inputs.write_tree(f"{name}/assets", assets_mb)
    (inputs.folder / name / "Dockerfile").write_text(_DOCKERFILE.format(base=base))
    (inputs.folder / name / "lock").write_text(name)
    main = inputs.folder / name / "main"

    def change_line(_system: System) -> None:
        main.write_text(inputs.make_word())

    build = partial(System.run, script=f"$CLI build -t {name} {name}")
    comparison.time_systems(f"first build with {what}", build, change_line, rounds=1)
    comparison.time_systems(f"build after an edit, with {what}", build, change_line)
    for system in comparison.systems:
        build(system)
        if system.run(f"$CLI run --rm {name}") != main.read_text():
            raise RuntimeError(f"The image that was built {system.name} lacks the edit.")
