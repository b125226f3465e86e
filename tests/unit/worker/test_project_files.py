"""A project's files on their way from a folder, through an image, to a task's mounts."""

import asyncio
import json
import os
import shutil
import stat
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client import NotFoundError
from swarm.client.operations.files.file_images import pin_file_images
from swarm.client.operations.files.local_disk import LocalDisk
from swarm.client.operations.stacks.stacks import load_stack
from swarm.compose.files.file_mounts import apply_project_files
from swarm.compose.files.persistent_paths import ClusterData
from swarm.compose.files.project_files import place_files
from swarm.compose.files.sent_files import list_files
from swarm.images.layout import Layout
from swarm.model.images.file_trees import Entry, check_tree, parse_entries
from swarm.worker.images.store import ImageStore
from swarm.worker.project_files import ProjectFiles
from swarm.worker.runtime.driver import RuntimeFailed, RunVolume, TaskFile, TaskRun
from swarm.worker.volumes import following
from swarm.worker.volumes.file_changes import compare_files, list_skipped
from tests.support.needs import needs

FILE, FOLDER = stat.S_IFREG | 0o644, stat.S_IFDIR | 0o755
LARGE_BYTES = 600_000


class Node:
    """One node's real image store, behind the calls that a client makes."""

    def __init__(self, folder: Path) -> None:
        self.project, self.volume, self._folder = folder / "shop", folder / "volume", folder
        self.store = ImageStore(Layout(folder / "images"))
        self.images = self.fetcher = self
        self.uploads: list[int] = []
        self._image_by_name: dict[str, api.Image] = {}
        self._tasks = 0

    def get(self, reference: str) -> api.GetImageResponse:
        if (image := self._image_by_name.get(reference)) is None:
            raise NotFoundError(reference)
        config, sizes = self.store.read_config(image.id), self.store.layer_sizes(image.id)
        return api.GetImageResponse(image=image, config=config, layer_bytes=sizes)

    fetch = get

    def load(self, chunks) -> api.LoadImageResponse:
        archive = self._folder / "archive.tar"
        self.uploads.append(archive.write_bytes(b"".join(chunk.data for chunk in chunks)))
        (image,) = asyncio.run(self.store.load(archive))
        self._image_by_name[image.names[0]] = image
        return api.LoadImageResponse(images=[image])

    async def ensure_image(self, _digest: str) -> None:
        pass

    def write(self, **text_by_name: str | bytes) -> None:
        for name, text in text_by_name.items():
            path = self.project / "app" / name.replace("__", "/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode() if isinstance(text, str) else text)

    def deploy(self, *mounts: str) -> TaskRun:
        """Deploy a service with these mounts, and return its task as a runtime gets it."""
        file = self.project / "c.yml"
        file.write_text(json.dumps({"services": {"web": {"image": "x", "volumes": mounts}}}))
        stack, disk = load_stack("shop", str(file)), LocalDisk(str(self.project))
        files = place_files(stack, disk, ClusterData())
        apply_project_files(stack, files, disk)
        pin_file_images(self, stack, files.listing_by_path, [], print)  # pyright: ignore
        data = {secret.annotations.name: secret.data for secret in stack.secrets}
        container = stack.services[0].task.container
        self._tasks += 1
        run = replace(
            TaskRun(f"task{self._tasks}", "web", container),
            files=tuple(
                TaskFile(one.file.name, data[one.secret_name], one.file.mode)
                for one in container.secrets
            ),
            volumes=tuple(
                RunVolume(one.name, generation_id="g", folder=str(self.volume))
                for one in files.new_volumes.values()
            ),
        )
        node = SimpleNamespace(store=self.store, fetcher=self)
        return asyncio.run(ProjectFiles(node, lambda *_: None).provide(run))  # pyright: ignore

    def follow(self) -> dict[str, str]:
        self.deploy("./app:/app")
        return read_folder(self.volume)

    def compare(self, **choices) -> api.CompareFilesResponse:
        """Compare ./app with the volume as a deployment does, and save the choices."""
        entries = list_files(
            LocalDisk(str(self.project)), f"{self.project}/app", (), is_copied=True
        )
        request = api.CompareFilesRequest(folder="/app", saves_choices=True, **choices)
        return compare_files(self.volume, entries.entries, request)

    def list_skipped(self) -> set[str]:
        answer = list_skipped(self.volume)
        return {*answer.conflicts.names, *answer.kept.names}


def read_folder(folder: Path) -> dict[str, str]:
    paths = {str(path.relative_to(folder)): path for path in folder.rglob("*")}
    return {
        name: f"-> {path.readlink()}" if path.is_symlink() else path.read_text()[:20]
        for name, path in paths.items()
        if not name.startswith(".swarm") and (path.is_symlink() or path.is_file())
    }


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_read_only_folder_has_links_modes_and_mount_points(node: Node):
    node.write(big="b" * LARGE_BYTES, private__big="p" * LARGE_BYTES, page="in memory")
    (node.project / "app/private").chmod(0o700)
    (node.project / "app/empty").mkdir()
    (node.project / "app/link").symlink_to("/in/the/container")
    run = node.deploy("./app:/www:ro", "/srv:/www/cache/inner")
    mount = run.container.mounts[0]
    top = Path(mount.source)
    assert (mount.type, mount.target, mount.read_only) == (api.MOUNT_TYPE_BIND, "/www", True)
    assert read_folder(top) == {
        "big": "b" * 20,
        "private/big": "p" * 20,
        "page": "",
        "link": "-> /in/the/container",
    }
    modes = [stat.S_IMODE((top / name).stat().st_mode) for name in ("private", "empty", "big")]
    assert modes == [0o700, 0o755, 0o444]
    assert (top / "cache/inner").is_dir()
    assert [(file.target, file.data) for file in run.files] == [("/www/page", b"in memory")]


def test_large_file_is_mounted_by_itself(node: Node):
    node.write(big="b" * LARGE_BYTES)
    run = node.deploy("./app/big:/big:ro")
    assert Path(run.container.mounts[0].source).stat().st_size == LARGE_BYTES


def test_upload_has_only_what_has_changed(node: Node):
    node.write(**{f"p{number}": f"{number:4}" * 2_000 for number in range(500)})
    first = node.deploy("./app:/www:ro")
    node.deploy("./app:/www:ro")
    node.write(p7="new")
    (node.project / "app/p8").unlink()
    second = node.deploy("./app:/www:ro")
    assert len(node.uploads) == 2
    assert node.uploads[1] < 30_000 < 4_000_000 < node.uploads[0]
    old, new = (read_folder(Path(run.container.mounts[0].source)) for run in (first, second))
    assert old.pop("p8")
    assert new == old | {"p7": "new"}
    assert old["p7"] != "new"


def test_layer_that_is_mostly_replaced_is_dropped(node: Node):
    for version in "abc":
        node.write(big=version * LARGE_BYTES)
        node.deploy("./app:/www:ro")
    (image,) = node._image_by_name.values()
    assert sum(blob.size_bytes for blob in image.blobs) < 1.1 * LARGE_BYTES


def test_unpacked_files_go_with_their_image(node: Node):
    node.write(big="b" * LARGE_BYTES)
    top = Path(node.deploy("./app:/www:ro").container.mounts[0].source)
    assert (top / "big").stat().st_nlink == 2
    asyncio.run(node.store.remove_local(asyncio.run(node.store.list_images())))
    assert (top / "big").stat().st_nlink == 1


def test_volume_gets_edits_and_keeps_what_containers_did(node: Node):
    node.write(edited="1", removed="1", kept="1", deleted="1", old__file="1", big="1" * LARGE_BYTES)
    assert len(node.follow()) == 6
    (node.volume / "kept").write_text("theirs")
    (node.volume / "new").write_text("theirs")
    (node.volume / "deleted").unlink()
    inode = (node.volume / "edited").stat().st_ino
    node.write(edited="2", big="2" * LARGE_BYTES, added__file="2")
    for name in ("removed", "old/file"):
        (node.project / "app" / name).unlink()
    (node.project / "app/old").rmdir()
    assert node.follow() == {
        "edited": "2",
        "big": "2" * 20,
        "added/file": "2",
        "kept": "theirs",
        "new": "theirs",
    }
    assert (node.volume / "edited").stat().st_ino == inode
    assert not (node.volume / "old").exists()
    assert not node.list_skipped()


def change_both_sides(node: Node) -> dict[str, str]:
    """Let a container and the project change the same paths, and return the volume's files."""
    node.write(both="1", removed="1", kind="1", deleted="1", page__index="1", cut__file="1")
    node.follow()
    for name in ("kind", "deleted", "cut/file"):
        (node.volume / name).unlink()
    (node.volume / "kind").mkdir()
    (node.volume / "cut").rmdir()
    for name in ("both", "removed", "added", "kind/inner", "page/upload", "cut"):
        (node.volume / name).write_text("theirs")
    shutil.rmtree(node.project / "app/page")
    (node.project / "app/removed").unlink()
    node.write(both="2", added="2", kind="2", deleted="2", page="2", cut__file="2")
    return {name: text for name, text in read_folder(node.volume).items() if text == "theirs"}


CONFLICTS = {"both", "removed", "added", "kind", "deleted", "page", "cut/file"}


def test_file_that_both_have_changed_stays_and_is_named(node: Node):
    theirs = change_both_sides(node)
    assert set(node.compare().conflicts.names) == CONFLICTS
    for _ in range(2):
        assert (node.follow(), node.list_skipped()) == (theirs, CONFLICTS)
    assert set(node.compare().conflicts.names) == CONFLICTS


def test_consent_overwrites_a_containers_file_only_once(node: Node):
    change_both_sides(node)
    answer = node.compare(overwritten_patterns=["/app"])
    assert (set(answer.overwritten.names), answer.conflicts.count) == (CONFLICTS, 0)
    assert node.follow() == dict.fromkeys(CONFLICTS - {"removed"}, "2")
    node.write(both="3")
    node.follow()
    (node.volume / "both").write_text("theirs")
    node.write(both="2")
    assert (node.follow()["both"], node.list_skipped()) == ("theirs", {"both"})


def test_kept_file_is_named_until_the_project_changes_it(node: Node):
    theirs = change_both_sides(node)
    node.compare(kept_patterns=["/app"])
    assert node.follow() == theirs
    answer = node.compare()
    assert (set(answer.kept.names), answer.conflicts.count) == (CONFLICTS - {"removed"}, 0)
    node.write(both="3")
    assert node.compare().conflicts.names == ["both"]


def test_file_that_changes_during_the_copy_stays(node: Node, monkeypatch):
    node.write(file="1")
    node.follow()
    node.write(file="2")
    assert node.compare().conflicts.count == 0
    monkeypatch.setattr(following, "check_room", lambda *_: (node.volume / "file").write_text("x"))
    assert (node.follow(), node.list_skipped()) == ({"file": "x"}, {"file"})
    assert node.compare().conflicts.names == ["file"]


def test_rollback_keeps_and_names_a_containers_file(node: Node):
    for version in "12":
        node.write(code=version, state=version)
        node.follow()
    (node.volume / "state").write_text("theirs")
    node.write(code="1", state="1")
    assert (node.follow(), node.list_skipped()) == ({"code": "1", "state": "theirs"}, {"state"})
    (node.volume / "state").write_text("1")
    assert not node.list_skipped()


def test_file_and_unchanged_folder_replace_each_other(node: Node):
    node.write(page__deep__index="1", file="1")
    node.follow()
    shutil.rmtree(node.project / "app")
    node.write(page="2", file__inner="2")
    assert node.compare().conflicts.count == 0
    assert node.follow() == {"page": "2", "file/inner": "2"}


def test_path_that_is_no_longer_sent_stays(node: Node):
    node.write(code="1", data__seed="1")
    node.follow()
    shutil.rmtree(node.project / "app/data")
    assert node.compare(unsent_patterns=["/*/data"]).has_choices
    assert node.follow() == {"code": "1", "data/seed": "1"}
    # The volume forgets the pattern once.
    assert node.compare() == api.CompareFilesResponse(has_choices=True)
    assert node.compare() == api.CompareFilesResponse()


def test_untracked_file_is_never_deleted_and_replaces_no_data(node: Node, monkeypatch):
    monkeypatch.setattr(LocalDisk, "list_tracked", lambda *_: ["code"])
    node.write(code="1", log="1", photo="1", local="1")
    node.follow()
    (node.volume / "log").write_text("theirs")
    node.write(log="2", local="2")
    (node.project / "app/photo").unlink()
    assert node.follow() == {"code": "1", "log": "theirs", "photo": "1", "local": "2"}


def test_untracked_edit_arrives_after_a_checkout_without_it(node: Node, monkeypatch):
    monkeypatch.setattr(LocalDisk, "list_tracked", lambda *_: ["code"])
    node.write(code="1", local="1")
    node.follow()
    (node.project / "app/local").unlink()
    node.follow()
    node.write(local="2")
    assert node.follow() == {"code": "1", "local": "2"}


def test_untracked_single_file_replaces_no_data(node: Node, monkeypatch):
    monkeypatch.setattr(LocalDisk, "list_tracked", lambda *_: ["code"])
    node.write(state="")
    node.deploy("./app/state:/state")
    (node.volume / "state").write_text("theirs")
    node.write(state="of a local run")
    node.deploy("./app/state:/state")
    assert read_folder(node.volume) == {"state": "theirs"}


def test_forged_record_cant_make_the_node_hash_forever(node: Node):
    node.write(file="1")
    node.follow()
    size_bytes = 1 << 40
    with (node.volume / "sparse").open("wb") as file:
        file.truncate(size_bytes)
    (record,) = node.volume.glob(".swarm/sent-*")
    record.write_text(json.dumps([Entry("sparse", FILE, size_bytes=size_bytes)] * 1_000))
    node.deploy("./app:/app")
    assert (node.volume / "sparse").exists()


def test_interrupted_first_copy_is_completed(node: Node, monkeypatch):
    monkeypatch.setattr(LocalDisk, "list_tracked", lambda *_: ["code"])
    node.write(code="1", vendor="complete")
    with monkeypatch.context() as patch:
        patch.setattr(following, "sync_file_system", lambda _: os.close(-1))
        with pytest.raises(RuntimeFailed):
            node.follow()
    (node.volume / "vendor").write_text("comp")
    assert node.follow() == {"code": "1", "vendor": "complete"}
    assert not node.list_skipped()


@pytest.mark.parametrize("name", ["old", "new"])
def test_interrupted_copy_of_untracked_file_is_completed(node: Node, monkeypatch, name: str):
    monkeypatch.setattr(LocalDisk, "list_tracked", lambda *_: ["code"])
    node.write(code="1", old="1")
    node.follow()
    node.write(**{name: "complete"})
    with monkeypatch.context() as patch:
        patch.setattr(following, "sync_file_system", lambda _: os.close(-1))
        with pytest.raises(RuntimeFailed):
            node.follow()
    (node.volume / name).write_text("")
    assert node.follow()[name] == "complete"


def test_removed_file_that_git_tracks_is_deleted(node: Node, monkeypatch):
    monkeypatch.setattr(LocalDisk, "list_tracked", lambda *_: ["code", "removed"])
    node.write(code="1", removed="1")
    node.follow()
    (node.project / "app/removed").unlink()
    assert node.follow() == {"code": "1"}


@needs("root")
def test_new_files_get_the_owner_that_the_volume_has_now(node: Node):
    node.write(old="1", other="1")
    for name, uid in ((".", 1000), ("old", 1000), ("other", 33)):
        os.chown(node.project / "app" / name, uid, uid)
    node.follow()
    assert [(node.volume / name).stat().st_uid for name in (".", "old", "other")] == [
        1000,
        1000,
        33,
    ]
    os.chown(node.volume, 911, 911)
    node.write(new="2")
    for name in ("..", ".", "old", "new"):
        os.chown(node.project / "app" / name, 1001, 1001)
    node.follow()
    assert [(node.volume / name).stat().st_uid for name in (".", "new", "other")] == [911, 911, 33]


@needs("root")
def test_other_checkout_keeps_what_containers_have_chowned(node: Node):
    node.write(cache__kept="1", cache__edited="1", run="1")
    node.follow()
    names = ("cache", "cache/kept", "cache/edited")
    for name in names:
        os.chown(node.volume / name, 33, 33)
        (node.volume / name).chmod(0o770)
    node.write(cache__edited="2")
    (node.project / "app/run").chmod(0o755)
    for path in (node.project, *node.project.rglob("*")):
        os.chown(path, 1001, 1001)
    node.follow()
    found = [(node.volume / name).stat() for name in (*names, "run")]
    modes = [(one.st_uid, stat.S_IMODE(one.st_mode)) for one in found]
    assert modes == [(33, 0o770), (33, 0o770), (33, 0o770), (0, 0o755)]


@needs("root")
def test_file_in_the_volume_never_gets_another_owner(node: Node, monkeypatch):
    node.write(old="1", edited="1")
    node.follow()
    (node.volume / "theirs").write_text("theirs")
    names = (".", "old", "edited", "theirs")
    node.write(edited="2", theirs="2")
    for number, name in enumerate(names):
        os.chown(node.volume / name, 900 + number, 900)
        os.chown(node.project / "app" / name, 33, 33)
    node.compare(overwritten_patterns=["/app/theirs"])
    with monkeypatch.context() as patch:
        patch.setattr(following, "sync_file_system", lambda _: os.close(-1))
        with pytest.raises(RuntimeFailed):
            node.follow()
    assert node.follow() == {"old": "1", "edited": "2", "theirs": "2"}
    assert [(node.volume / name).stat().st_uid for name in names] == [900, 901, 902, 903]


@needs("root")
def test_empty_volume_keeps_the_owner_that_a_program_chose(node: Node):
    node.volume.mkdir()
    os.chown(node.volume, 911, 911)
    node.write(plugin="1")
    node.follow()
    assert [(node.volume / name).stat().st_uid for name in (".", "plugin")] == [911, 911]


def test_key_is_an_ordinary_file_that_no_image_holds(node: Node, tmp_path: Path):
    node.write(**{"site.key": "marker-1", "page": "marker-2"})
    run = node.deploy("./app:/app")
    assert read_folder(node.volume) == {"site.key": "marker-1", "page": "marker-2"}
    assert (run.files, [mount.target for mount in run.container.mounts]) == ((), ["/app"])
    assert b"marker" not in (tmp_path / "archive.tar").read_bytes()


def test_single_file_is_written_in_place(node: Node):
    node.write(state="")
    node.deploy("./app/state:/state")
    with (node.volume / "state").open() as mounted:
        node.write(state="edited")
        node.deploy("./app/state:/state")
        assert mounted.read() == "edited"


@pytest.mark.parametrize("name", ["folder", "folder/file", ".swarm", ".swarm/sent-*"])
def test_link_of_a_container_is_never_followed(node: Node, tmp_path: Path, name: str):
    node.write(folder__file="1", folder__gone="1")
    node.follow()
    outside = tmp_path / "outside"
    (inside,) = node.volume.glob(name)
    path = inside.rename(outside)
    before = read_folder(path) if path.is_dir() else path.read_text()
    inside.symlink_to(outside)
    node.write(folder__file="2")
    (node.project / "app/folder/gone").unlink()
    assert node.follow().get("folder/file") != "2"
    node.compare(overwritten_patterns=["/app"])
    assert node.follow()["folder/file"] == "2"
    assert (read_folder(path) if path.is_dir() else path.read_text()) == before


def test_pipe_of_a_container_doesnt_block_the_copy(node: Node):
    node.write(file="1")
    node.follow()
    for path in (node.volume / "file", *node.volume.glob(".swarm/sent-*")):
        path.unlink()
        os.mkfifo(path)
    assert (node.follow(), node.list_skipped()) == ({}, {"file"})
    node.compare(overwritten_patterns=["/app/file"])
    assert node.follow() == {"file": "1"}


@pytest.mark.parametrize(
    "rows",
    [
        [["../up", FILE]],
        [["/root", FILE]],
        [["a//b", FILE]],
        [[".", FILE]],
        [["a", stat.S_IFREG | 0o4755]],
        [["a", stat.S_IFCHR | 0o644]],
        [["a", FILE, -1]],
        [["a", FILE, 0, 0, -1]],
        [["a", FOLDER, 0, 0, 5]],
        [["a", "mode"]],
        [5],
    ],
)
def test_bad_entry_is_refused(rows):
    with pytest.raises(ValueError, match="invalid"):
        parse_entries(json.dumps(rows).encode())


@pytest.mark.parametrize(
    "mode_by_path",
    [
        {},
        {"a/b": FILE},
        {"a": stat.S_IFLNK | 0o777},
        {"a": FILE, "b": FILE},
        {".": FOLDER, "a": stat.S_IFLNK | 0o777, "a/b": FILE},
    ],
)
def test_entries_that_form_no_tree_are_refused(mode_by_path):
    with pytest.raises(ValueError, match="tree"):
        check_tree([Entry(path, mode) for path, mode in mode_by_path.items()])
