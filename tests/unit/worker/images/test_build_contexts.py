"""Tests that unpacking a malicious build context can't change files outside its folder."""

import copy
import io
import tarfile

import pytest

from swarm.worker.images.buildah import BuildahBuilder, _clean_error, unpack_context
from swarm.worker.runtime.port import RuntimeRefused


def member(name, kind=tarfile.REGTYPE, link="", content=b"", mode=0o666):
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size, info.mode = kind, link, len(content), mode
    return info, content


@pytest.fixture
def context(tmp_path):
    def make(*members):
        archive = tmp_path / "context.tar"
        with tarfile.open(archive, "w") as tar:
            for info, content in members:
                tar.addfile(info, io.BytesIO(content))
        return archive

    return make


@pytest.fixture
def victim(tmp_path):
    path = tmp_path / "victim"
    path.write_text("mine")
    path.chmod(0o600)
    return path


HOSTILE = {
    "an absolute name": [member("{victim}", content=b"x")],
    "a name with ..": [member("a/../../victim", content=b"x")],
    "a hard link": [member("h", tarfile.LNKTYPE, "../victim")],
    "an absolute hard link": [member("h", tarfile.LNKTYPE, "{victim}")],
    "a file through a link": [
        member("out", tarfile.SYMTYPE, ".."),
        member("out/victim", content=b"x"),
    ],
    "a hard link through a link": [
        member("out", tarfile.SYMTYPE, ".."),
        member("h", tarfile.LNKTYPE, "out/victim"),
    ],
    "a file over a link": [
        member("l", tarfile.SYMTYPE, "{victim}"),
        member("l", content=b"x"),
    ],
    "a folder over a link": [
        member("l", tarfile.SYMTYPE, ".."),
        member("l", tarfile.DIRTYPE, mode=0o777),
    ],
    "a hard link to a link": [
        member("l", tarfile.SYMTYPE, "{victim}"),
        member("h", tarfile.LNKTYPE, "l"),
    ],
    "a device": [member("zero", tarfile.CHRTYPE)],
}


@pytest.mark.parametrize("what", HOSTILE)
def test_escaping_context_is_rejected_and_changes_nothing(what, tmp_path, context, victim):
    members = copy.deepcopy(HOSTILE[what])
    for info, _ in members:
        info.name = info.name.replace("{victim}", str(victim))
        info.linkname = info.linkname.replace("{victim}", str(victim))
    before = tmp_path.stat().st_mode
    with pytest.raises(RuntimeRefused, match="The build context can't be used"):
        unpack_context(context(*members), tmp_path / "context")
    assert victim.read_text() == "mine"
    assert victim.stat().st_mode & 0o777 == 0o600
    assert victim.stat().st_nlink == 1
    assert tmp_path.stat().st_mode == before


def test_links_that_point_outside_are_kept_unchanged(tmp_path, context):
    archive = context(
        member("bin", tarfile.SYMTYPE, "/usr/bin"),
        member("a", content=b"x"),
        member("b", tarfile.LNKTYPE, "a"),
    )
    unpack_context(archive, tmp_path / "context")
    assert (tmp_path / "context/bin").readlink().as_posix() == "/usr/bin"
    assert (tmp_path / "context/b").read_bytes() == b"x"


@pytest.mark.parametrize("name", ["{victim}", "../victim", "link", "fifo", "none"])
async def test_dockerfile_must_be_a_file_inside_the_context(name, tmp_path, context, victim):
    from swarm import api

    archive = context(
        member("link", tarfile.SYMTYPE, str(victim)), member("fifo", tarfile.FIFOTYPE)
    )
    settings = api.BuildSettings(dockerfile=name.replace("{victim}", str(victim)))
    with pytest.raises(RuntimeRefused, match="The build context has no Dockerfile"):
        async for _ in BuildahBuilder(tmp_path).build(settings, archive, tmp_path / "result"):
            pass


COPIER = (
    'error during bulk transfer for copier.request{Root:"/", Get:{A:map[string]bool(nil)}}: '
    'copier: get: lstat "/link"("/etc/passwd"): no such file or directory'
)


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        ('Error: building at STEP "RUN echo "a" && false": exit status 1', "exit status 1"),
        (
            'Error: building at STEP "COPY link /x": reading "/context/link": ' + COPIER,
            'reading "link": copier: get: lstat "/link"("/etc/passwd"): no such file or directory',
        ),
        (
            'Error: building at STEP "ECHO ": Build error: Unknown instruction: "ECHO" &image{}',
            (
                "This node's buildah is too old for the Dockerfile's syntax. Install a newer "
                "buildah. `COPY <<END` needs version 1.33."
            ),
        ),
    ],
)
def test_failed_step_gets_a_readable_one_line_reason(last: str, reason: str) -> None:
    assert _clean_error(last) == reason
