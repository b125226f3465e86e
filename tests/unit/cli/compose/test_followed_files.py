"""A laptop never damages production's files. The commands meet a node's real rules and folders."""

import json
import posixpath
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.cli import explain
from swarm.cli.compose import deploy, run, start
from swarm.client import Client
from swarm.client.operations.files import file_images
from swarm.compose.files import persistent_paths
from swarm.compose.files.sent_files import Listing
from swarm.gateways.dashboard.methods import METHODS, Call
from swarm.manager.core.controlapi.stacks import stack_rollback
from swarm.model.images.file_trees import Entry, parse_entries
from swarm.model.stacks.project_files import map_copied_images
from swarm.worker.volumes.file_changes import compare_files, list_skipped
from swarm.worker.volumes.following import copy_changes
from tests.support.fakes.builder import DeployingManagers
from tests.support.needs import needs

DEPLOY = ("stack", "deploy", "shop")


class Production(DeployingManagers):
    """Each new task copies its files into a folder for each volume, as on a node."""

    served_calls = (*DeployingManagers.served_calls, "CompareFiles", "RollbackStack")

    def __init__(self, swarmctl, folder: Path) -> None:
        super().__init__(swarmctl)
        self.folder, self.is_down = folder, False
        self.is_updating = False
        self._tree_by_image: dict[str, dict[Entry, Path]] = {}

    def list_views(self) -> list[api.ServiceView]:
        views = super().list_views()
        for view in views:
            view.running_tasks = 1
            view.service.stable_revision = view.service.revision - self.is_updating
        return views

    def upload(self, client, name: str, path: str, listing: Listing, announce) -> str:
        image_id = super().upload(client, name, path, listing, announce)
        tree = self._tree_by_image[image_id] = {}
        for number, entry in enumerate(listing.entries):
            tree[entry] = self.folder / f"{image_id}-{number}"
            tree[entry].write_bytes(
                Path(listing.locate(entry)).read_bytes() if entry.size_bytes else b""
            )
        return image_id

    def _start_tasks(self, changes) -> None:
        changed = {one.name for one in changes if one.action != api.STACK_ACTION_UNCHANGED}
        for view in (one for one in self.list_views() if one.service.name in changed):
            container = view.spec.task.container
            for name in {one.source for one in container.mounts if one.volume_labels}:
                if not (self.folder / name).exists():
                    (self.folder / name).mkdir()
                    self.volumes.append(api.Volume(name=name, node_id="m1"))
            for name, image in map_copied_images(container).items():
                data = {
                    posixpath.relpath(one.file.name, image.target): secret.spec.data
                    for one in container.secrets
                    if (secret := self.cluster.store.secret(one.secret_id))
                }
                copy_changes(
                    self.folder / name, self._tree_by_image[image.source.partition("@")[2]], data
                )

    def DeployStack(self, request, context):
        answer = super().DeployStack(request, context)
        self._start_tasks(() if request.plan else answer.changes)
        return answer

    def RollbackStack(self, request, _context):
        cluster = self.cluster
        change, answer = stack_rollback.rollback(cluster.store, request, cluster.ids, 1, "me")
        cluster.apply([change])
        self._start_tasks(answer.changes)
        return answer

    def CompareFiles(self, requests, context):
        first, text = next(requests), b"".join(one.entries for one in requests)
        if self.is_down:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "Node m1 is down.")
        root = self.folder / first.volume.name
        return compare_files(root, parse_entries(text), first) if text else list_skipped(root)

    def deploy(self, *flags: str) -> str:
        """Deploy the project, and return the warnings."""
        done = self.swarmctl(*DEPLOY, *flags)
        assert done.code == 0, done.err
        return done.err

    def read(self) -> dict[str, str]:
        """Return the files of ./site in its volume."""
        top = self.folder / "shop_site"
        files = (path for path in top.rglob("*") if path.is_file() and ".swarm" not in path.parts)
        return {str(path.relative_to(top)): path.read_text() for path in files}

    def change(self, name: str, text: str) -> None:
        (self.folder / "shop_site" / name).write_text(text)


def write(path: str, text: str = "new") -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def mount(*volumes: str) -> None:
    service = {"image": "swarm/demo", "volumes": volumes}
    write("compose.yaml", f"name: shop\nservices: {json.dumps({'web': service})}\n")


def track(ignored: str, folder: str = ".") -> None:
    write(f"{folder}/.gitignore", ignored)
    subprocess.run("git init -q && git add .", shell=True, cwd=folder, check=True)


def find_quoted(text: str, word: str) -> str:
    (found,) = (one for one in re.findall("`(.*?)`", text) if word in one)
    return found


def add_line(error: str, key: str) -> None:
    write("compose.yaml", f"{find_quoted(error, f'{key}:')}\n{Path('compose.yaml').read_text()}")


@pytest.fixture
def shop(tmp_path, monkeypatch, manager_class, request, swarmctl) -> Production:
    made = Production(swarmctl, tmp_path)
    for name in made.served_calls:
        monkeypatch.setattr(manager_class, name, getattr(made, name))
    for name in ("wait_for_dependencies", "await_start"):
        monkeypatch.setattr(run, name, lambda *_: None)
    monkeypatch.setattr(start, "wait_until_started", lambda *_, **__: None)
    monkeypatch.setattr(deploy, "wait_for_deployment", lambda *_, **__: {})
    monkeypatch.setattr(file_images, "_upload", made.upload)
    request.getfixturevalue("manager")
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    # A folder with another owner than a new volume's needs a helper, which this manager can't run.
    found = Path().stat()
    monkeypatch.setattr(
        persistent_paths, "_NEW_VOLUME", (found.st_mode, found.st_uid, found.st_gid)
    )
    mount("./site:/site")
    write("site/index", "old")
    write("site/my users", "old")
    return made


@pytest.mark.parametrize("ours", ["test", None], ids=["edited", "deleted"])
@pytest.mark.parametrize("flag", ["--keep", "--overwrite"])
def test_conflict_is_refused_with_a_command_for_each_side(shop, flag, ours):
    shop.deploy()
    shop.change("my users", "real")
    assert not shop.deploy()
    write("site/index")
    write("site/my users", ours) if ours else Path("site/my users").unlink()
    assert "changed ./site/my users." in shop.refuse(*DEPLOY, "--plan")
    error = shop.refuse(*DEPLOY)
    assert shop.read() == {"index": "old", "my users": "real"}
    shop.run(*shlex.split(find_quoted(error, flag))[1:])
    assert shop.read()["index"] == "new"
    assert shop.read().get("my users") == ("real" if flag == "--keep" else ours)


def test_command_with_a_pipe_is_not_offered_for_pasting(shop):
    shop.deploy()
    shop.change("index", "real")
    write("site/index")
    with Path("/dev/null").open() as empty:
        error = shop.refuse(*DEPLOY, "--env-file", f"/dev/fd/{empty.fileno()}")
    assert "--keep ./site/index" in error
    assert "/dev/fd" not in error


def test_line_ends_the_conflicts_of_test_data(shop):
    shop.deploy()
    shop.change("my users", "real")
    write("site/my users")
    add_line(shop.refuse(*DEPLOY), "x-never-send")
    for text in ("one test", "another"):
        write("site/my users", text)
        assert (shop.deploy(), shop.read()["my users"]) == ("", "real")


def test_kept_edit_is_printed_until_it_is_applied(shop):
    shop.deploy()
    shop.change("index", "real")
    write("site/index")
    for flags in (["--keep", "site"], [], ["--quiet"]):
        assert shop.deploy(*flags).count("./site/index isn't applied") == 1
    shop.deploy("--overwrite", "./site/index")
    assert (shop.read()["index"], shop.deploy()) == ("new", "")


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("paths", [["site/sub/a"], ["site", "--keep", "site/index"]])
def test_overwrite_restores_an_unedited_file_once(shop, paths, is_deleted):
    write("site/sub/a", "old")
    shop.deploy()
    shop.change("index", "real")
    shop.change("upload", "real")
    before = shop.read()
    shop.change("sub/a", "broken")
    if is_deleted:
        shutil.rmtree(shop.folder / "shop_site/sub")
    assert (shop.deploy("--overwrite", *paths), shop.read()) == ("", before)
    shop.change("sub/a", "real")
    shop.run("compose", "restart")
    assert shop.read()["sub/a"] == "real"


@pytest.mark.parametrize("volume", ["./site:/site", "./site:/site:ro", "/data"])
@pytest.mark.parametrize("flag", ["--keep", "--overwrite"])
def test_choice_that_matches_nothing_is_refused(shop, flag, volume):
    mount(volume)
    for _ in range(2):
        assert f"{flag} site/indx matches no file" in shop.refuse(*DEPLOY, flag, "site/indx")
        shop.deploy()
        write("site/index")


def test_overwrite_empties_only_a_file_that_it_names(shop):
    write("site/rows", "")
    shop.deploy()
    shop.change("rows", "real")
    for path, text in (("site", "real"), ("site/rows", "")):
        shop.deploy("--overwrite", path)
        assert shop.read()["rows"] == text


def test_kept_removal_can_be_chosen_again(shop):
    shop.deploy()
    shop.change("index", "real")
    Path("site/index").unlink()
    for _ in range(2):
        shop.deploy("--keep", "site/index")
    assert shop.read()["index"] == "real"


def test_plan_and_empty_path_choose_nothing(shop):
    shop.deploy()
    shop.change("index", "real")
    write("site/index")
    assert shop.swarmctl(*DEPLOY, "--keep", "./site", "--plan").code == 0
    assert "the path is empty" in shop.swarmctl(*DEPLOY, "--overwrite", "").err
    shop.refuse(*DEPLOY)


def test_single_file_is_compared_too(shop):
    mount("./site/index:/index")
    shop.deploy()
    (shop.folder / shop.volumes[0].name / "index").write_text("real")
    write("site/index")
    shop.run(*shlex.split(find_quoted(shop.refuse(*DEPLOY), "--overwrite"))[1:])
    assert (shop.folder / shop.volumes[0].name / "index").read_text() == "new"
    (shop.folder / shop.volumes[0].name / "index").write_text("real")
    assert "version of ./site/index," in shop.swarmctl("stack", "rollback", "--to=1", "shop").err


def test_rollback_keeps_a_changed_file_and_names_it(shop):
    shop.deploy()
    write("site/index")
    write("site/my users")
    shop.deploy()
    shop.change("my users", "real")
    done = shop.swarmctl("stack", "rollback", "--to=1", "shop")
    assert (done.code, shop.read()) == (0, {"index": "old", "my users": "real"})
    assert "keeps its version of ./site/my users," in done.err


def test_restart_with_a_conflict_keeps_the_deployed_files(shop):
    shop.deploy()
    shop.change("my users", "real")
    write("site/index")
    write("site/my users")
    done = shop.swarmctl("compose", "restart")
    assert (done.code, "changed ./site/my users." in done.err) == (1, True)
    assert shop.spec_of("web").task.force_update == 1
    assert shop.read() == {"index": "old", "my users": "real"}


def test_only_edits_need_the_volumes_node(shop):
    shop.deploy()
    shop.is_down = True
    shop.deploy()
    for path in ("site/index", "site/other"):
        write(path)
        assert "Node m1 is down." in shop.refuse(*DEPLOY)


@needs("git")
@pytest.mark.parametrize("key", ["x-send", "x-never-send"])
@pytest.mark.parametrize("name", ["up/passport", "up/first", "a $b [c].log"])
def test_ignored_file_needs_a_line_after_the_first_fill(shop, name, key):
    write("site/up/first", "old")
    track("up/\n*.log")
    shop.deploy()
    before = shop.read()
    assert before["up/first"] == "old"
    write(f"site/{name}")
    write("site/index")
    error = shop.refuse(*DEPLOY)
    assert f"Git ignores ./site/{name}," in error
    add_line(error, key)
    assert not shop.deploy()
    assert shop.read() == before | {"index": "new"} | ({name: "new"} if key == "x-send" else {})


@needs("git")
@pytest.mark.parametrize("key", ["x-send", "x-never-send"])
def test_second_line_replaces_the_first(shop, key):
    track("*.log")
    shop.deploy()
    text = Path("compose.yaml").read_text()
    for name, advice in (("a", "put"), ("b", f"replace the Compose file's {key} with")):
        write(f"site/{name}.log")
        error = shop.refuse(*DEPLOY)
        assert f"{advice} `{key}: [./site/a.log" in error
        write("compose.yaml", text)
        add_line(error, key)
        shop.deploy()


@needs("git")
def test_edit_of_an_ignored_file_arrives_once_it_is_chosen(shop):
    write("site/app.ini", "password=old")
    track("app.ini")
    shop.deploy()
    shop.change("app.ini", "password=old id=7")
    write("site/app.ini", "password=new")
    shop.run(*shlex.split(find_quoted(shop.refuse(*DEPLOY), "--overwrite"))[1:])
    assert shop.read()["app.ini"] == "password=new"
    Path("site/app.ini").unlink()
    assert "lacks ./site/app.ini" in shop.deploy()
    assert shop.read()["app.ini"] == "password=new"


@needs("git")
def test_submodule_and_namesakes_get_short_lines(shop):
    track("__pycache__/")
    shop.deploy()
    for folder in ("a", "b", "b/c"):
        write(f"site/{folder}/__pycache__/x.pyc")
    write("site/theme/code")
    track("cache", "site/theme")
    write("site/theme/cache")
    error = shop.refuse(*DEPLOY)
    assert "`x-never-send: [./site/*/__pycache__, ./site/theme/cache]`" in error
    add_line(error, "x-never-send")
    shop.deploy()
    assert sorted(shop.read()) == ["index", "my users", "theme/.gitignore", "theme/code"]


@needs("git")
def test_volume_that_started_empty_gets_no_ignored_files(shop):
    shutil.rmtree("site")
    track("site/")
    shop.deploy()
    write("site/rows")
    add_line(shop.refuse(*DEPLOY), "x-never-send")
    assert (shop.deploy(), shop.read()) == ("", {})


@pytest.mark.parametrize("is_empty", [False, True])
def test_without_git_each_new_file_is_named(shop, is_empty):
    if is_empty:
        shutil.rmtree("site")
    shop.deploy()
    names = [f"site/new/{number}" for number in range(30)]
    for name in names:
        write(name)
    assert re.findall(r"site/new/\d+", shop.deploy("--quiet")) == sorted(names)
    assert (shop.read()["new/29"], shop.deploy()) == ("new", "")


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("made", ["world/session.lock", "world/app.db"])
def test_database_from_a_local_test_deletes_nothing(shop, made, is_changed):
    write("site/world/settings", "old")
    write("site/world/app.db", "")
    shop.deploy()
    if is_changed:
        shop.change("world/app.db", "real")
    before = shop.read()
    write(f"site/{made}")
    write("site/index")
    assert "isn't applied" in shop.deploy("--overwrite", "site")
    assert shop.read() == before | {"index": "new"}


def test_file_that_is_sent_again_can_be_removed(shop):
    shop.deploy()
    text = Path("compose.yaml").read_text()
    for line in ("x-never-send: [./site/index]", ""):
        write("compose.yaml", text + line)
        shop.deploy()
    Path("site/index").unlink()
    assert (shop.deploy(), shop.read()) == ("", {"my users": "old"})


def test_pattern_for_hidden_files_lets_the_others_arrive(shop):
    write("compose.yaml", Path("compose.yaml").read_text() + "x-never-send: [./site/.*]")
    write("site/.cache")
    shop.deploy()
    write("site/index")
    assert (shop.deploy(), shop.read()) == ("", {"index": "new", "my users": "old"})


def test_included_file_keeps_its_own_paths_back(shop):
    service = "services: {web: {image: swarm/demo, volumes: ['../site:/site']}}"
    write("part/compose.yaml", f"{service}\nx-never-send: ['../site/my users']")
    write("compose.yaml", "name: shop\ninclude: [part/compose.yaml]\nx-never-send: [./site/log]")
    write("site/log")
    shop.deploy()
    assert shop.read() == {"index": "old"}


def test_removal_of_all_files_is_named_every_time(shop):
    shop.deploy()
    before = shop.read()
    shutil.rmtree("site")
    for _ in range(2):
        warning = shop.deploy()
        assert "no files in ./site," in warning
    add_line(warning, "x-never-send")
    assert (shop.deploy(), shop.read()) == ("", before)


def test_database_of_the_laptop_is_named_every_time(shop):
    shutil.rmtree("site")
    shop.deploy()
    before = shop.spec_of("web")
    write("site/PG_VERSION")
    for _ in range(2):
        warning = shop.deploy()
        assert "./site isn't applied" in warning
    add_line(warning, "x-never-send")
    assert (shop.deploy(), shop.read(), shop.spec_of("web")) == ("", {}, before)


@pytest.mark.parametrize(
    ("line", "volume", "error"),
    [
        ("x-send: ./site", "./site:/site", "x-send must be a list"),
        ("x-send: ['']", "./site:/site", "x-send has an empty entry"),
        ("x-never-send: [site]", "./site:/site:ro", "./site is in x-never-send"),
        ("x-never-send: [site]", "./site/index:/index", "./site/index is in x-never-send"),
    ],
)
def test_bad_line_is_refused(shop, line, volume, error):
    mount(volume)
    write("compose.yaml", Path("compose.yaml").read_text() + line)
    assert error in shop.refuse(*DEPLOY)


def test_run_changes_no_file_of_a_running_service(shop):
    assert not shop.swarmctl("compose", "run", "-d", "web").err.count("isn't applied")
    assert shop.read()["index"] == "old"
    shop.deploy()
    assert "isn't applied" not in shop.swarmctl("compose", "run", "-d", "web").err
    write("site/index")
    Path("site/my users").unlink()
    error = shop.refuse("compose", "run", "-d", "web")
    assert "without your version of ./site/index, ./site/my users," in error
    shop.run("compose", "run", *shlex.split(find_quoted(error, "--keep")), "-d", "web")
    assert shop.read() == {"index": "old", "my users": "old"}
    shop.deploy()
    shop.run("compose", "run", "-d", "web")
    shop.is_down = True
    assert "Node m1 is down." in shop.refuse("compose", "run", "-d", "web")


def test_run_accepts_edits_that_no_deployment_would_bring_it(shop):
    shop.deploy()
    shop.change("index", "real")
    write("site/index")
    shop.deploy("--keep", "site/index")
    done = shop.swarmctl("compose", "run", "-d", "web")
    assert (done.code, "./site/index isn't applied" in done.err) == (0, True)
    write("site/my users")
    text = Path("compose.yaml").read_text()
    write("compose.yaml", text.replace('{"web"', '{"tool": {"image": "swarm/demo"}, "web"'))
    shop.run("compose", "run", "-d", "tool")


@pytest.mark.parametrize("mode", ["rw", "ro"])
def test_run_accepts_a_path_whose_variable_was_always_unset(shop, mode):
    mount("./site${SITE_SUFFIX}:/site:" + mode)
    shop.deploy()
    shop.run("compose", "run", "-d", "web")


def test_run_refuses_another_volume_than_its_service_has(shop, monkeypatch):
    monkeypatch.setenv("HOME", str(home := shop.folder / "ann"))
    monkeypatch.setattr(
        "swarm.client.client.Volumes.find_paths", lambda *_: api.FindPathsResponse()
    )
    mount(f"{home}/data:/data")
    shop.deploy()
    monkeypatch.setenv("HOME", str(shop.folder / "bob"))
    monkeypatch.setattr("swarm.compose.files.absolute_paths.is_scratch_path", lambda _: False)
    assert "Write the path as ~/data." in shop.refuse("compose", "run", "-d", "web")
    shop.run("compose", "run", "-d", "-v", "./site:/data", "web")


@pytest.mark.parametrize("lost", ["site/tls.key", "site"])
def test_checkout_without_a_key_or_a_folder_is_refused(shop, lost):
    mount("./site:/site:ro")
    write("site/tls.key")
    shop.deploy()
    Path("site/index").unlink()
    shop.deploy()
    (shutil.rmtree if lost == "site" else Path.unlink)(Path(lost))
    assert f"--overwrite ./{lost}`" in shop.refuse(*DEPLOY)
    shop.deploy("--overwrite", lost)
    assert not shop.deploy().count("lose")


@pytest.mark.parametrize("name", ["Shot 1\u202fPM.png", "a\u00a0b\u3000c", "a\u200cb\u200dc\u200f"])
def test_name_with_unusual_spaces_is_sent_and_can_be_chosen(shop, name):
    write(f"site/{name}", "old")
    shop.deploy()
    shop.change(name, "real")
    write(f"site/{name}")
    shop.run(*shlex.split(find_quoted(shop.refuse(*DEPLOY), "--overwrite"))[1:])
    assert shop.read()[name] == "new"
    write("site/a\x1b[2J")
    assert "unprintable characters" in shop.refuse(*DEPLOY)


def commit(folder: str) -> None:
    """Make a folder a checkout, which the next `track` above it adds as a submodule."""
    track("", folder)
    command = "git -c user.name=a -c user.email=a@example.com commit -qm a"
    subprocess.run(command, shell=True, cwd=folder, check=True)


@needs("git")
@pytest.mark.parametrize("absent", ["site/theme", "site/theme/icons"])
def test_only_a_checkout_with_the_submodule_removes_its_files(shop, absent):
    for name in ("icons/a", "icons/old/b", "icons/c"):
        write(f"site/theme/{name}")
    commit("site/theme/icons")
    commit("site/theme")
    track("")
    shop.deploy()
    before = shop.read()
    Path(absent).rename("../away")
    Path(absent).mkdir()
    for text in ("one", "two"):
        write("site/index", text)
        assert "so the volume keeps it" in shop.deploy()
        assert shop.read() == before | {"index": text}
    Path("../away").replace(absent)
    subprocess.run("git rm -q a old/b", shell=True, cwd="site/theme/icons", check=True)
    assert not shop.deploy()
    assert before.keys() - shop.read().keys() == {"theme/icons/a", "theme/icons/old/b"}


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_rollback_brings_no_file_that_is_never_sent(shop, is_deleted_first):
    write("site/passport")
    shop.deploy()
    if is_deleted_first:
        Path("site/passport").unlink()
        shop.deploy()
    text = Path("compose.yaml").read_text()
    write("compose.yaml", text + "x-never-send: [./site/pass*]")
    write("site/index")
    shop.deploy()
    (shop.folder / "shop_site/passport").unlink(missing_ok=True)
    done = shop.swarmctl("stack", "rollback", "--to=1", "shop")
    assert (done.code, shop.read()) == (0, {"index": "old", "my users": "old"})
    assert "./site/passport" in done.err
    write("compose.yaml", text)
    write("site/passport")
    shop.deploy()
    assert shop.read()["passport"] == "new"


@needs("git")
@pytest.mark.parametrize(
    ("ignored", "part", "built"),
    [
        ("dist", "site/dist", "site/dist/js/%s.js"),
        ("site/dist/*\n!.gitkeep", "site/dist", "site/dist/%s/a"),
        ("*.js", "site/two.js", "site/%s.js"),
    ],
)
def test_read_only_folder_needs_a_build_under_any_name(shop, ignored, part, built):
    mount("./site:/site:ro")
    write("site/dist/.gitkeep", "")
    track(ignored)
    write(built % "one")
    shop.deploy()
    Path(built % "one").unlink()
    write(built % "two")
    shop.deploy()
    Path(built % "two").unlink()
    error = shop.refuse(*DEPLOY)
    assert f"lacks ./{part}," in error
    shop.run(*shlex.split(find_quoted(error, "--overwrite"))[1:])
    assert not shop.deploy()


@needs("git")
def test_read_only_folder_needs_its_submodule(shop):
    mount("./site:/site:ro")
    write("site/theme/a")
    write("site/theme/b")
    commit("site/theme")
    track("")
    shop.deploy()
    Path("site/theme/a").unlink()
    Path("site/index").unlink()
    shop.deploy()
    shutil.rmtree("site/theme")
    Path("site/theme").mkdir()
    add_line(shop.refuse(*DEPLOY), "x-never-send")
    shop.deploy()


@needs("git")
def test_restart_and_a_folder_without_git_remember_the_build(shop):
    mount("./site:/site:ro")
    track("dist")
    shop.deploy()
    write("site/dist/a.js")
    shop.run("compose", "restart")
    shutil.rmtree(".git")
    shop.deploy()
    shutil.rmtree("site/dist")
    assert "lacks ./site/dist," in shop.refuse(*DEPLOY)


def test_detached_rollback_has_its_kept_files_named(shop, monkeypatch):
    monkeypatch.setattr(explain, "read_verdict", lambda *_: api.CheckHealthResponse())
    succeeded = api.CheckHealthResponse(result={"state": api.RELEASE_STATE_SUCCEEDED})
    monkeypatch.setattr("swarm.client.client.Cluster.check_health", lambda *_: succeeded)
    shop.deploy()
    write("site/index")
    shop.deploy()
    shop.change("index", "real")
    shop.run("stack", "rollback", "--detach", "--to=1", "shop")
    named = "keeps its version of ./site/index,"
    assert named in shop.swarmctl("explain", "stack", "shop").out
    with Client.from_env() as client:
        asked = {"stack": "shop", "service": "", "release": 0}
        (result,) = METHODS["Result"](Call(client, {}, None, asked, None))
    assert named in result["warnings"][0]
    shop.user.spec.role = api.USER_ROLE_VIEWER  # A refused call would be in the audit log.
    assert named not in shop.swarmctl("explain", "stack", "shop").out


@pytest.mark.parametrize("ours", ["test", None], ids=["edited", "deleted"])
def test_kept_file_restarts_nothing(shop, ours):
    shop.deploy()
    before = shop.spec_of("web")
    shop.change("index", "real")
    write("site/index", ours) if ours else Path("site/index").unlink()
    for flags in (["--keep", "site/index"], [], ["--prune"]):
        shop.deploy(*flags)
        assert shop.spec_of("web") == before
    write("site/my users")
    shop.deploy()
    assert shop.read() == {"index": "real", "my users": "new"}


@needs("git")
@pytest.mark.parametrize("change", ["none", "mode", "unfinished update"])
def test_checkout_without_a_built_file_restarts_nothing(shop, change):
    write("site/dist/app.js")
    track("dist/")
    shop.deploy()
    before = shop.spec_of("web")
    shutil.rmtree("site/dist")
    if change == "mode":
        Path("site/index").chmod(0o755)
    shop.is_updating = change == "unfinished update"
    assert "so the volume keeps it" in shop.deploy()
    assert (shop.spec_of("web") == before) == (change == "none")


@needs("git")
@pytest.mark.parametrize("flags", [(), ("--keep", "site/up")])
def test_rollback_brings_no_ignored_file_that_a_container_has_deleted(shop, flags):
    write("site/up/passport")
    track("up/")
    shop.deploy()
    shutil.rmtree("site/up")
    write("site/index", "two")
    shop.deploy(*flags)
    (shop.folder / "shop_site/up/passport").unlink()
    write("site/index", "three")
    shop.deploy()
    shop.run("stack", "rollback", "--to=1", "shop")
    assert shop.read() == {"index": "old", "my users": "old"}


def test_web_server_lists_no_records(shop):
    shop.deploy()
    for _ in range(2):  # Volumes of earlier releases lack the page.
        page = shop.folder / "shop_site/.swarm/index.html"
        assert page.read_text() == ""
        page.unlink()
        shop.run("compose", "restart")
