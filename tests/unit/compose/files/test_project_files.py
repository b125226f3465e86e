"""The rule for a project's mounted paths, on a real folder with real Git."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from swarm import api
from swarm.client.operations.files.imports import group_by_place
from swarm.client.operations.files.local_disk import LocalDisk, read_commit
from swarm.client.operations.stacks.stacks import load_stack
from swarm.compose.errors import PathsError
from swarm.compose.files.absolute_paths import adopt_absolute_paths
from swarm.compose.files.file_mounts import apply_project_files
from swarm.compose.files.persistent_paths import ClusterData
from swarm.compose.files.project_files import ProjectFiles, place_files
from swarm.compose.project import format_notes
from swarm.compose.stack import Stack
from swarm.manager.core.controlapi.data.volumes import describe_holders
from swarm.manager.core.store import Draft, Store
from swarm.model.images.file_trees import Entry
from swarm.model.limits import SECRET_BYTES_END, SENT_SECRETS_MAX
from swarm.model.stacks.project_files import IMPORTING_LABEL, PATH_LABEL, hash_path, list_sent_files
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import VOLUME_NAME
from tests.support.needs import needs
from tests.support.pasting import AWKWARD_NAMES, paste

KEY = b"-----BEGIN PRIVATE KEY-----\nMC4CAQAw"


def write_mounts(*paths: str) -> str:
    """Return writable mounts of any paths. Spaces are escaped, as `resolve` splits at them."""
    mounts = (f"{path}:/{number}".replace("$", "$$") for number, path in enumerate(paths))
    return " ".join(json.dumps(mount).replace(" ", "\\x20") for mount in mounts)


class Project:
    """A folder with a Compose file, and the cluster that it is deployed to."""

    stack: Stack
    files: ProjectFiles

    def __init__(self, folder: Path) -> None:
        self.folder, self.cluster = folder, ClusterData()
        # The cluster has the nodes n1 and n2. This has the paths of each node that answers.
        self.paths_by_node: dict[str, set[str]] = {"n1": set(), "n2": set()}
        folder.mkdir(parents=True)

    def find_paths(self, paths: Sequence[str]) -> api.FindPathsResponse:
        store = Draft(Store())
        for name in ("n1", "n2"):
            store.create(api.Node(id=name, description=api.NodeDescription(hostname=name)))
        return describe_holders(store, paths, self.paths_by_node)

    def write(self, *paths: str, content: bytes = b"text") -> None:
        for path in paths:
            (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / path).write_bytes(content)

    def track(self, *paths: str) -> None:
        self.write(*paths)
        for command in (["init", "-q"], ["add", "-f", *paths]):
            subprocess.run(["git", *command], cwd=self.folder, check=True)

    def resolve(self, web: str, db: str = "", *, imports: str = "", **options) -> list[str]:
        """Give the services these mounts, and describe what `web` gets."""
        text = "services:\n"
        for name, mounts in (("web", web), ("db", db)):
            text += f"  {name}:\n    image: x\n    volumes: [{', '.join(mounts.split())}]\n"
        text += f"    deploy: {options.pop('db_deploy', '{}')}\n"
        (self.folder / "c.yml").write_text(text + "volumes: {named: }\n")
        services = options.pop("services", ())
        self.stack = load_stack("shop", str(self.folder / "c.yml"), services=services)
        disk = LocalDisk(str(self.folder), self.stack.files)
        paths = [os.path.normpath(self.folder / path) for path in imports.split()]
        adopt_absolute_paths(self.stack, self.cluster, paths, self.find_paths)
        self.files = place_files(self.stack, disk, self.cluster, paths)
        apply_project_files(self.stack, self.files, disk)
        spec = self.stack.services[self.stack.names.index("shop_web")]
        sent = (f"{one.file.name} <- {path}" for path, one in list_sent_files(spec))
        return sorted([*map(_describe, spec.task.container.mounts), *sent])

    def refuse(self, web: str, db: str = "", **options) -> str:
        with pytest.raises(PathsError) as caught:
            self.resolve(web, db, **options)
        return str(caught.value).replace(f"{self.folder}/c.yml", "c.yml")

    def deploy_and_remove(self) -> None:
        """Leave only the volumes of the last resolved stack in the cluster."""
        volumes = self.files.new_volumes.values()
        made = [api.Volume(name=one.name, labels=one.labels) for one in volumes]
        self.cluster = ClusterData(volumes=[*self.cluster.volumes, *made])

    def list_entries(self, path: str) -> dict[str, Entry]:
        listing = self.files.listing_by_path[os.path.normpath(self.folder / path)]
        return {entry.path: entry for entry in listing.entries}

    def list_modes(self) -> dict[str, tuple[int, int]]:
        """Map the target of each secret to its mode and owner."""
        files = (one.file for spec in self.stack.services for one in spec.task.container.secrets)
        return {file.name: (file.mode, file.uid) for file in files}

    @property
    def notes(self) -> str:
        return "\n".join(format_notes(self.files.notes))


def _describe(mount: api.Mount) -> str:
    if mount.type == api.MOUNT_TYPE_TMPFS:
        return f"{mount.target}/"
    if mount.type == api.MOUNT_TYPE_IMAGE:
        return f"{mount.target} = image"
    source = "/".join(filter(None, [mount.source, mount.volume_subpath]))
    return f"{mount.target} = {source}{':ro' * mount.read_only}"


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path / "shop")


def test_read_only_files_and_folders_are_sent(project: Project):
    project.write("app.conf", "site/index.html", "site/css/a.css", "site/.git/config")
    assert project.resolve("./app.conf:/etc/app.conf:ro ./site:/www/:ro /srv:/srv") == [
        "/etc/app.conf <- ./app.conf",
        "/srv = /srv",
        "/www/",
        "/www/css/a.css <- ./site/css/a.css",
        "/www/index.html <- ./site/index.html",
    ]
    assert not project.notes


def test_checkouts_with_other_paths_and_modes_give_one_spec(project: Project, tmp_path: Path):
    other = Project(tmp_path / "ci" / "checkout")
    for checkout, umask in ((project, 0o022), (other, 0o077)):
        checkout.write("bin/run", "bin/notes", "c.yml")
        (checkout.folder / "c.yml").chmod(0o666 & ~umask)
        (checkout.folder / "bin").chmod(0o777 & ~umask)
        (checkout.folder / "bin/run").chmod(0o777 & ~umask)
        (checkout.folder / "bin/notes").chmod(0o666 & ~umask)
        checkout.resolve("./bin:/opt:ro ./data:/data")
    assert project.stack.services == other.stack.services
    assert project.stack.secrets == other.stack.secrets
    secrets = (one for spec in other.stack.services for one in spec.task.container.secrets)
    assert [one.file.mode for one in secrets] == [0o444, 0o555]


def test_private_files_keep_their_mode_and_owner(project: Project):
    project.write("tls/key", "tls/chain", "pgpass")
    for path in ("tls/key", "pgpass"):
        (project.folder / path).chmod(0o640)
    project.resolve("./tls:/tls:ro ./pgpass:/pgpass:ro")
    private = (0o640, os.geteuid())
    assert project.list_modes() == {
        "/tls/key": private,
        "/tls/chain": (0o444, 0),
        "/pgpass": private,
    }


def test_key_keeps_its_mode_even_with_a_strict_umask(project: Project):
    project.write("c.yml", "ssh/password")
    project.write("ssh/id", content=KEY)
    for path in ("c.yml", "ssh/password", "ssh/id"):
        (project.folder / path).chmod(0o600)
    project.resolve("./ssh:/ssh:ro")
    assert project.list_modes() == {"/ssh/password": (0o444, 0), "/ssh/id": (0o600, os.geteuid())}


def test_links_empty_folders_and_large_files_are_in_an_image(project: Project):
    project.write("site/index.html", "../outside")
    project.write("site/logo.png", "large.bin", content=bytes(SECRET_BYTES_END))
    (project.folder / "site/empty").mkdir()
    (project.folder / "site/link").symlink_to("../../outside")
    assert project.resolve("./site:/www:ro ./large.bin:/large:ro") == [
        "/large = image",
        "/www = image",
        "/www/index.html <- ./site/index.html",
    ]
    entries = project.list_entries("site")
    assert sorted(entries) == [".", "empty", "index.html", "link", "logo.png"]
    assert entries["link"].content == "../../outside"
    assert [name for name in entries if entries[name].size_bytes] == ["logo.png"]


def test_large_folder_sends_keys_and_passwords_as_secrets(project: Project):
    project.write(*(f"app/{number}.js" for number in range(SENT_SECRETS_MAX)), "app/.env", "c/a")
    project.write("app/deep/tls.pem", content=KEY)
    project.write("app/db.yml", content=b"password: hunter2")
    project.write("app/pem.js", content=b'"-----BEGIN PRIVATE KEY-----" + body')
    assert project.resolve("./app:/app:ro ./c:/c:ro") == [
        "/app = image",
        "/app/.env <- ./app/.env",
        "/app/db.yml <- ./app/db.yml",
        "/app/deep/tls.pem <- ./app/deep/tls.pem",
        "/c/",
        "/c/a <- ./c/a",
    ]
    assert project.list_entries("app")["db.yml"][4:7] == (0, "secret", False)


def test_writable_folder_is_a_volume_that_follows_the_project(project: Project):
    project.write("conf/a.ini", "conf/tls/site.key", "data/.gitkeep")
    wanted = [
        "/.swarm/conf = image",
        "/.swarm/conf/a.ini <- ./conf/a.ini",
        "/.swarm/conf/tls/site.key <- ./conf/tls/site.key",
        "/conf = shop_conf",
        "/data = shop_data",
    ]
    assert project.resolve("./conf:/conf ./data:/data") == wanted
    project.cluster = ClusterData(project.stack.services)
    project.write("data/rows.db", "conf/app.db", "conf/pg/PG_VERSION", "conf/pg/1")
    assert project.resolve("./conf:/conf ./data:/data") == wanted
    assert sorted(project.list_entries("conf")) == [".", "a.ini", "tls", "tls/site.key"]
    assert "of ./conf/app.db, ./conf/pg, ./data isn't applied" in project.files.unapplied[0]


@pytest.mark.parametrize(
    ("mount", "content"),
    [
        ("./app.db:/app.db", b""),
        ("./settings.json:/app/settings.json", b'{"password": "x"}'),
        ("./app.yml:/etc/app.yml:rw", b"hotkey: ctrl"),
        ("./run.sh:/etc/conf.d/run.sh", b"echo 1"),
        ("./id:/run/secrets/id", KEY),
    ],
)
def test_only_ro_decides_whether_a_file_is_writable(project: Project, mount: str, content: bytes):
    path, target, *_ = mount.split(":")
    project.write(path, content=content)
    for deploy in ("{}", "{replicas: 2}", "{mode: global}"):
        project.resolve("", mount, db_deploy=deploy)
        assert len(project.files.new_volumes) == 1
    assert project.resolve(f"{path}:{target}:ro") == [f"{target} <- {path}"]


def test_followed_folder_is_sent_once_every_mount_has_ro(project: Project):
    project.write("site/index.html")
    project.resolve("./site:/www")
    project.deploy_and_remove()
    assert project.resolve("./site:/www:ro") == ["/www/", "/www/index.html <- ./site/index.html"]


def test_paths_inside_a_followed_folder_keep_their_roles(project: Project):
    project.write("public/index.php", "nginx.conf")
    found = project.resolve("./public:/www:ro ./nginx.conf:/n:ro", ".:/app ./pg:/pg")
    assert [line for line in found if not line.startswith("/.swarm/www/")] == [
        "/.swarm/www = image",
        "/n <- ./nginx.conf",
        "/www = shop_project/public:ro",
    ]
    assert [one.name for one in project.files.new_volumes.values()] == ["shop_project", "shop_pg"]
    assert "/n = shop_project/nginx.conf" in project.resolve("./nginx.conf:/n", ".:/app")


def test_folder_with_a_database_or_many_files_is_refused(project: Project):
    project.write("data/pg/PG_VERSION", "app.db", *(f"photos/{number}" for number in range(1001)))
    errors = project.refuse("./data:/data ./app.db:/app.db", "./photos:/photos").splitlines()
    assert [line.partition(". ")[0] for line in errors] == [
        "c.yml:4: ./app.db holds a database",
        "c.yml:4: ./data holds a database in ./data/pg",
        "c.yml:7: ./photos is large, and may hold data",
    ]
    assert errors[1].endswith("add :ro. To copy it into a volume once, pass --import ./data.")


@needs("git")
def test_files_that_git_doesnt_track_are_marked(project: Project):
    project.track("app/src/main.py")
    project.write("app/uploads/a.jpg")
    project.write("app/uploads/.env", content=b"")
    project.resolve("./app:/app")
    entries = project.list_entries("app")
    untracked = [name for name in entries if entries[name].is_untracked]
    assert untracked == ["uploads", "uploads/.env", "uploads/a.jpg"]


def test_edit_is_sent_after_down_although_a_database_appeared(project: Project):
    project.write("conf/app.yml")
    project.resolve("./conf:/conf")
    project.deploy_and_remove()
    project.write("conf/cache.db")
    assert "/.swarm/conf/app.yml <- ./conf/app.yml" in project.resolve("./conf:/conf")
    assert "of ./conf/cache.db isn't applied" in project.files.unapplied[0]


def test_restored_file_still_gets_edits(project: Project):
    project.write("nginx.conf")
    before = project.resolve("./nginx.conf:/c")
    volumes = [api.Volume(name=one.name) for one in project.files.new_volumes.values()]
    project.cluster = ClusterData(volumes=volumes, has_record=lambda _: True)
    assert project.resolve("./nginx.conf:/c") == before


@needs("git")
def test_volume_without_labels_gets_only_tracked_folders(project: Project):
    project.cluster = ClusterData(volumes=[api.Volume(name=f"shop_{one}") for one in "ab"])
    project.track("a/code")
    project.write("b/stale")
    for _ in range(2):
        project.resolve("./a:/a ./b:/b")
        assert [*project.files.listing_by_path] == [f"{project.folder}/a"]
        assert "./b isn't applied" in project.files.unapplied[0]
        project.cluster = ClusterData(project.stack.services)


def test_folders_without_files_are_imported(project: Project):
    project.write("storage/framework/views/.gitignore")
    project.resolve("./storage:/storage")
    assert [one.has_files for one in project.files.imports] == [False]


@needs("git")
def test_git_hook_doesnt_make_data_look_tracked(project: Project, monkeypatch):
    project.track("conf/a.ini")
    project.write("data/rows")
    monkeypatch.setenv("GIT_DIR", str(project.folder / ".git"))
    assert LocalDisk(str(project.folder)).list_tracked(f"{project.folder}/data") == []


@needs("git")
def test_settings_of_a_checkout_run_no_program(project: Project):
    project.track("conf/a.ini")
    script = """
        git -c user.name=a -c user.email=a@b commit -qm first
        git sparse-checkout set --sparse-index other
        rm -r .git/objects/??
        git config remote.origin.url .
        git config remote.origin.promisor true
        git config remote.origin.uploadpack "touch $PWD/ran; false"
        git config core.fsmonitor "touch $PWD/ran; false"
    """
    subprocess.run(["sh", "-ec", script], cwd=project.folder, check=True)
    project.write("conf/b.ini")
    assert "/conf = shop_conf" in project.resolve("./conf:/conf")
    assert not (project.folder / "ran").exists()


@needs("git")
def test_commit_is_read_without_running_a_filter(project: Project, monkeypatch):
    folder = str(project.folder)
    project.track("conf/a.ini")
    assert read_commit(folder) is None
    script = """
        git add . && git -c user.name=a -c user.email=a@b commit -qm "Add notes" -m Body
        echo '* filter=x' >.git/info/attributes
        git config filter.x.clean "touch $PWD/ran; cat"
        git config filter.x.required true
        touch -d 2001-01-01 conf/a.ini
    """
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True)
    commit = read_commit(folder)
    assert (len(commit.id), commit.subject, commit.is_dirty) == (40, "Add notes", False)
    project.write("new/migration")
    assert read_commit(folder).is_dirty
    assert read_commit(f"{folder}/new") is None
    assert not (project.folder / "ran").exists()
    monkeypatch.setenv("PATH", "")
    assert read_commit(folder) is None


def test_path_in_the_home_is_refused_until_it_is_imported(project: Project, monkeypatch):
    monkeypatch.setenv("HOME", str(project.folder.parent / "home"))
    project.write("../home/photos/a.jpg")
    assert project.refuse("~/photos:/p").endswith("pass --import ~/photos.")
    assert project.resolve("~/photos:/p", imports="../home/photos") == ["/p = shop_home_photos"]
    project.deploy_and_remove()
    assert project.resolve("~/photos/2020:/p") == ["/p = shop_home_photos/2020"]
    project.cluster = ClusterData(volumes=[api.Volume(name="shop_home_photos")])
    assert project.resolve("~/photos:/p") == ["/p = shop_home_photos"]


def test_absolute_path_that_no_node_has_is_a_volume(project: Project):
    mounts = ("/srv/shop/db/wal:/wal:ro /:/root:ro", "/srv/shop/db:/db")
    wanted = ["/root = /:ro", "/wal = shop_host_srv_shop_db/wal:ro"]
    assert project.resolve(*mounts) == wanted
    assert project.resolve(*mounts, services=["web"]) == wanted
    project.deploy_and_remove()
    # From now on, neither the nodes nor a constraint take the data from the service.
    project.paths_by_node = {"n1": {"/srv/shop/db"}}
    assert project.resolve(*mounts, db_deploy="{placement: {constraints: [a==b]}}") == wanted


def test_path_in_another_stacks_volume_is_refused(project: Project):
    labels = {STACK_LABEL: "media", PATH_LABEL: "/srv/films"}
    project.cluster = ClusterData(volumes=[api.Volume(name="media_host_srv_films", labels=labels)])
    for mount in ("/srv/films:/f", "/srv/films/new:/f:ro"):
        assert "another stack's volume media_host_srv_films." in project.refuse(mount)
    assert project.resolve("", "/srv/films:/f", db_deploy="{mode: global}") == []


def test_later_mount_of_an_outer_folder_shows_data_or_says_no(project: Project):
    project.resolve("", "/srv/shop/db:/db")
    project.deploy_and_remove()
    del project.paths_by_node["n2"]
    found = project.resolve("/srv/shop:/all:ro", "/srv/shop/db:/db")
    assert found == ["/all/", "/all/db = shop_host_srv_shop_db:ro"]
    assert project.resolve("/srv:/all:ro", "/srv/shop/db:/db") == ["/all = /srv:ro"]
    assert project.notes.endswith("don't show them: /srv/shop/db")


@pytest.mark.parametrize(
    ("mount", "deploy"),
    [
        ("/srv/a:/a", "{placement: {constraints: [node.hostname==n1]}}"),
        ("/srv/a:/a", "{mode: global}"),
        ("/srv/a:/a", "{labels: [swarm.volumes.shared=/srv/a]}"),
        ("/srv/a:/a:ro", "{}"),
        ("/srv/a:/a:rshared", "{}"),
        ('{"type":"bind","source":"/srv/a","target":"/a"}', "{}"),
        ("'/srv/{{.Task.Slot}}:/a'", "{}"),
        ("/var/run/docker.sock:/a", "{}"),
        ("/tmp/work:/a", "{}"),
    ],
)
def test_absolute_path_stays_a_nodes_if_its_lines_say_so(project: Project, mount, deploy):
    project.paths_by_node = {}
    project.resolve("", mount, db_deploy=deploy)
    assert not project.stack.relative_paths


def test_one_mount_that_expects_a_node_path_decides_for_all(project: Project):
    project.resolve("/srv/a:/a:rshared", "/srv/a:/a")
    assert not project.stack.relative_paths


def test_path_of_an_unselected_service_needs_no_answer(project: Project):
    project.paths_by_node = {}
    assert project.resolve("", "/srv/a:/a", services=["web"]) == []


def test_absolute_path_stays_if_the_cluster_has_it(project: Project):
    project.paths_by_node = {"n1": {"/srv/a"}, "n2": {"/srv/a"}}
    mounts, wanted = "/srv/a:/a /srv/a/new:/new", ["/a = /srv/a", "/new = /srv/a/new"]
    assert project.resolve(mounts) == wanted
    project.paths_by_node = {}
    for known in ({"services": project.stack.services}, {"hostname_by_folder": {"/srv/a": "n1"}}):
        project.cluster = ClusterData(**known)
        assert project.resolve(mounts) == wanted
    project.cluster = ClusterData(project.stack.services, [api.Volume(name="shop_host_srv_a")])
    assert project.resolve("/srv/a:/a") == ["/a = shop_host_srv_a"]


def test_absolute_path_is_refused_if_its_data_may_be_missed(project: Project):
    project.paths_by_node = {"n1": set()}
    assert project.refuse("/srv/a:/a").startswith("c.yml:4: /srv/a may be on node n2, which ")
    project.paths_by_node["n2"] = {"/srv/a"}
    error = project.refuse("/srv/a:/a")
    assert "constraint node.hostname==n2" in error
    assert "volume create --from n2:/srv/a shop_host_srv_a" in error


def test_home_and_checkout_mean_the_same_for_each_colleague(tmp_path: Path, monkeypatch):
    specs = []
    for name, checkout in (("ann", "ann/shop"), ("bob", "builds/7")):
        monkeypatch.setenv("HOME", str(tmp_path / name))
        project = Project(tmp_path / checkout)
        project.write("app.conf")
        mounts = f"~/shop/db:/db '${{HOME}}/up:/up' {project.folder}/app.conf:/c:ro"
        assert project.resolve(mounts) == [
            "/c <- ./app.conf",
            "/db = shop_home_shop_db",
            "/up = shop_home_up",
        ]
        specs.append(project.stack.services)
    assert specs[0] == specs[1]


def test_colleague_keeps_the_deployed_folder_of_another_home(project: Project, monkeypatch):
    monkeypatch.setenv("HOME", "/home/bob")
    project.cluster = ClusterData(services=[_bind("/home/ann/data", "/data")])
    assert project.resolve("~/data:/data") == ["/data = /home/ann/data"]
    assert project.resolve("/srv/new:/data") == ["/data = shop_host_srv_new"]


def test_other_mounts_cover_the_files_of_a_sent_folder(project: Project):
    project.write("app/main.py", "app/settings.py", "app/cache/old", "prod.py")
    assert project.resolve("./app:/app:ro ./prod.py:/app/settings.py:ro named:/app/cache") == [
        "/app/",
        "/app/cache = shop_named",
        "/app/main.py <- ./app/main.py",
        "/app/settings.py <- ./prod.py",
    ]
    assert len(project.stack.secrets) == 2


def test_stored_path_is_the_same_through_every_mount(project: Project):
    project.write("site/index.html")
    assert project.resolve("./site:/www:ro ./data/db:/db:ro", "./site/up:/up ./data:/data") == [
        "/db = shop_data/db:ro",
        "/www/",
        "/www/index.html <- ./site/index.html",
        "/www/up = shop_site_up:ro",
    ]


def test_volume_with_data_stays_if_its_writer_goes(project: Project):
    project.resolve("./data/db:/db")
    project.deploy_and_remove()
    assert project.resolve("./data/db:/db:ro") == ["/db = shop_data_db:ro"]
    project.write("data/db/stale")
    assert "never overwritten" in project.refuse("./data/db:/db", imports="data/db")


def test_new_outer_folder_shows_the_volume_inside_it(project: Project):
    project.resolve("./data/db:/db")
    project.deploy_and_remove()
    assert project.resolve("./data:/all") == ["/all = shop_data", "/all/db = shop_data_db"]


def test_copied_or_restored_volume_is_found_by_its_name(project: Project):
    project.write("data/stale")
    project.cluster = ClusterData(volumes=[api.Volume(name="shop_data")])
    assert project.resolve("./data:/data") == ["/data = shop_data"]


def test_volumes_that_lose_their_labels_keep_their_paths(project: Project):
    project.write("acme.json", "a/b/rows", "a_b/rows")
    mounts = "./acme.json:/acme.json ./a/b:/a ./a_b:/b"
    imported = project.resolve(mounts, imports="acme.json a/b a_b")
    (project.folder / "acme.json").unlink()
    names = (one.name for one in project.files.new_volumes.values())
    project.cluster = ClusterData(volumes=[api.Volume(name=name) for name in names])
    assert project.resolve(mounts) == imported


@pytest.mark.parametrize("mode", ["rw", "ro"])
def test_path_with_a_placeholder_must_be_inside_a_volume(project: Project, mode: str):
    mount = f"'./data/{{{{.Task.Slot}}}}:/data:{mode}'"
    assert project.refuse(mount).endswith("with --import ./data.")
    assert project.resolve(mount, imports="data")[0].startswith("/data = shop_data/{{.Task.Slot}}")


def test_empty_folder_passes_on_its_mode_but_no_placeholder(project: Project):
    project.write("logs/.gitkeep")
    (project.folder / "logs").chmod(0o777)
    project.resolve("./logs:/logs ./missing:/missing")
    assert [(one.volume.name, one.has_files) for one in project.files.imports] == [
        ("shop_logs", False)
    ]


def test_missing_read_only_folder_is_empty_with_a_note(project: Project):
    assert project.resolve("./conf.d:/etc/conf.d:ro") == ["/etc/conf.d/"]
    assert "empty or missing: ./conf.d" in project.notes


def _bind(source: str, target: str, name: str = "shop_web") -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source=source, target=target)
    return spec


def test_deployed_bind_mount_stays_at_the_old_checkout(project: Project):
    project.cluster = ClusterData(services=[_bind("/old/data", "/data")])
    assert project.resolve("./data:/data ./data/wal:/wal:ro") == [
        "/data = /old/data",
        "/wal = /old/data/wal:ro",
    ]
    assert "stays the node's path /old/data" in project.notes


def test_bind_mount_of_an_unselected_writer_stays(project: Project):
    project.cluster = ClusterData(services=[_bind("/old/data", "/db", "shop_db")])
    found = project.resolve("./data:/data:ro", "./data:/db", services=["web"])
    assert found == ["/data = /old/data:ro"]


def test_recorded_folder_stays_until_it_is_copied(project: Project):
    path = f"{project.folder}/data"
    project.cluster = ClusterData(hostname_by_folder={path: "n2"})
    copy = f"volume create --from n2:{path} shop_data"
    assert project.resolve("./data:/data") == [f"/data = {path}"]
    assert copy in project.notes
    assert copy in project.refuse("./data:/data", imports="data")
    project.cluster = project.cluster._replace(volumes=[api.Volume(name="shop_data")])
    assert project.resolve("./data:/data") == ["/data = shop_data"]


def test_import_of_a_parent_folder_takes_all_paths_inside(project: Project):
    project.write("data/web/a.php", "data/ssl/key", "acme.json")
    mounts = "./data/web/a.php:/a.php ./data/ssl:/ssl ./acme.json:/acme.json"
    wanted = [
        "/a.php = shop_data/web/a.php",
        f"/acme.json = shop_acme.json-{hash_path('', './acme.json')}-file/acme.json",
        "/ssl = shop_data/ssl",
    ]
    assert project.resolve(mounts, imports="data data/ssl acme.json") == wanted
    assert len(project.files.imports) == 2
    first = project.stack.services
    project.deploy_and_remove()
    for imports in ("", "data data/ssl acme.json"):
        assert project.resolve(mounts, imports=imports) == wanted
        assert (project.stack.services, project.files.imports) == (first, [])


@pytest.mark.parametrize(
    ("deploy", "is_noted"),
    [
        ("{replicas: 2}", False),
        ("{replicas: 2, placement: {max_replicas_per_node: 1}}", True),
        ("{mode: global}", True),
    ],
)
def test_import_for_tasks_on_several_nodes_gets_a_note(project: Project, deploy, is_noted):
    project.write("site/index.html")
    project.resolve("", "./site:/www:ro", imports="site", db_deploy=deploy)
    assert ("Only one node" in project.notes) == is_noted


def test_import_for_an_idle_job_goes_to_its_other_volume(project: Project):
    project.resolve("./dumps:/dumps named:/db:ro", imports="dumps")
    existing = [api.Volume(name="shop_named", node_id="n2"), api.Volume(name="x", node_id="n3")]
    assert [*group_by_place(project.stack, project.files.imports, [], existing)] == [
        ("node.id==n2",)
    ]


def test_import_is_not_repeated_in_silence_for_newer_files(project: Project):
    project.write("data/rows")
    project.resolve("./data:/data", imports="data")
    project.deploy_and_remove()
    project.write("data/more")
    assert "never overwritten" in project.refuse("./data:/data", imports="data")


def test_restored_volume_does_not_replace_sent_files(project: Project):
    project.write("conf/a.ini")
    sent = project.resolve("./conf:/conf:ro")
    project.cluster = ClusterData(project.stack.services, [api.Volume(name="shop_conf")])
    assert project.resolve("./conf:/conf:ro") == sent


def test_interrupted_import_stops_all_but_another_import(project: Project):
    project.cluster = ClusterData(
        volumes=[api.Volume(name="shop_data", labels={IMPORTING_LABEL: "true"})]
    )
    for options in ({}, {"imports": "data"}):
        assert "only partly been imported" in project.refuse("./data:/data", **options)
    project.write("data/rows")
    assert project.resolve("./data:/data", imports="data") == ["/data = shop_data"]
    assert len(project.files.imports) == 1


@pytest.mark.parametrize("mounts", ["./named:/a named:/b", "./former:/a"])
def test_taken_volume_name_is_refused_unless_imported(project: Project, mounts: str):
    project.cluster = ClusterData(
        volumes=[api.Volume(name="shop_former", labels={STACK_LABEL: "shop"})]
    )
    error = project.refuse(mounts)
    assert "that name is taken" in error
    path = error.split()[1]
    found = project.resolve(mounts, imports=path)
    assert len({one.split()[-1] for one in found}) == len(found)
    project.deploy_and_remove()
    assert project.resolve(mounts) == found


NAMESAKES = [
    ("./данные", "./файлы"),
    ("./資料/db", "./写真/db"),
    ("./café", "./cafè"),
    ("./my data", "./my_data"),
    ("./a+b", "./a&b"),
    ("./a/b", "./a_b"),
    ("./.data", "./data"),
    ("../data", "./data"),
    ("/srv/данные", "/srv/файлы"),
    (f"./a{'x' * 110}", f"./b{'x' * 110}"),
]


def resolve_volumes(project: Project, *paths: str) -> list[str]:
    return [one.split()[-1] for one in project.resolve(write_mounts(*paths))]


@pytest.mark.parametrize("paths", NAMESAKES)
def test_paths_with_alike_names_get_two_volumes(project: Project, paths: tuple[str, str]):
    names = resolve_volumes(project, *paths)
    assert len(set(names)) == 2
    assert all(map(VOLUME_NAME.fullmatch, names))
    # A restore brings the volumes back without labels.
    project.cluster = ClusterData(volumes=[api.Volume(name=name) for name in names])
    assert resolve_volumes(project, *paths) == names
    assert not project.files.new_volumes


@pytest.mark.parametrize("paths", [*NAMESAKES, *(pair[::-1] for pair in NAMESAKES)])
def test_added_path_leaves_its_namesake_the_volume(project: Project, paths: tuple[str, str]):
    (first,) = resolve_volumes(project, paths[0])
    project.deploy_and_remove()
    kept, added = resolve_volumes(project, *paths)
    assert kept == first != added


@pytest.mark.parametrize(("path", "name"), [("./файлы", "shop__"), ("./my data", "shop_my_data")])
@pytest.mark.parametrize("known_from", ["volume", "service", "name"])
def test_volume_without_a_hash_stays_attached(project: Project, path, name, known_from):
    labels = {STACK_LABEL: "shop", PATH_LABEL: path}
    spec = api.ServiceSpec()
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source=name, volume_labels=labels)
    project.cluster = {
        "volume": ClusterData(volumes=[api.Volume(name=name, labels=labels)]),
        "service": ClusterData([spec]),
        "name": ClusterData(volumes=[api.Volume(name=name)]),
    }[known_from]
    assert resolve_volumes(project, path) == [name]
    project.cluster = project.cluster._replace(services=project.stack.services)
    kept, added = resolve_volumes(project, path, "./данные")
    assert kept == name != added


def test_volume_without_labels_is_not_given_to_one_of_two(project: Project):
    project.cluster = ClusterData(volumes=[api.Volume(name="shop__")])
    error = project.refuse(write_mounts("./данные", "./файлы"))
    assert "./файлы and ./данные both fit the volume shop__" in error


@pytest.mark.parametrize("name", ["data", "данные"])
def test_path_of_a_moved_compose_file_does_not_start_empty(project: Project, name: str):
    (old,) = resolve_volumes(project, f"./{name}")
    project.deploy_and_remove()
    assert f"the volume {old} has the data of ./{name}" in project.refuse(f"../{name}:/d")
    assert project.resolve(f"../{name}:/d", imports=f"../{name}") != [f"/d = {old}"]


def test_folders_of_a_node_are_offered_two_volumes(project: Project):
    paths = ("/srv/данные", "/srv/файлы")
    project.paths_by_node["n1"].update(paths)
    commands = project.refuse(write_mounts(*paths)).split("`")[1::2]
    names = [paste(command)[-1] for command in commands]
    project.cluster = ClusterData(volumes=[api.Volume(name=name) for name in names])
    assert resolve_volumes(project, *paths) == names
    assert len(set(names)) == 2


@pytest.mark.parametrize(
    ("mount", "reason"),
    [
        ("./missing.conf:/c", "doesn't exist"),
        ("./Caddyfile:/c:ro", "doesn't exist"),
        ("../key:/c", "is outside the project"),
        ("./link:/c", "is outside the project"),
        ("./.git/config:/c:ro", "is outside the project"),
        ("./pipes:/c:ro", "contains fifo, which is a socket, FIFO or device"),
    ],
)
def test_bad_path_is_refused_with_its_line_and_a_flag(project: Project, mount: str, reason: str):
    project.write("../key", "pipes/a", ".git/config")
    (project.folder / "link").symlink_to("../key")
    os.mkfifo(project.folder / "pipes/fifo")
    path = mount.partition(":")[0]
    error = project.refuse(mount)
    assert error.startswith(f"c.yml:4: {path} ")
    assert reason in error
    assert f"--import {path}" in error
    assert project.resolve(mount, imports=path)


@pytest.mark.parametrize("name", AWKWARD_NAMES)
def test_suggested_import_can_be_pasted(project: Project, name: str):
    project.write(f"{name}/app.db")
    flag = project.refuse(write_mounts(f"./{name}")).partition("pass ")[2].removesuffix(".")
    assert paste(flag) == ["--import", f"./{name}"]


@pytest.mark.parametrize("name", ["my data", "anna's", "cost$1", "a;b"])
def test_commands_for_a_nodes_folder_can_be_pasted(project: Project, name: str):
    path = f"/srv/{name}"
    project.paths_by_node["n1"].add(path)
    command = project.refuse(write_mounts(path)).split("`")[1]
    assert paste(command)[3:5] == ["--from", f"n1:{path}"]

    folder = f"{project.folder}/{name}"
    project.cluster = ClusterData(hostname_by_folder={folder: "n1"})
    project.resolve(write_mounts(f"./{name}"))
    copy, abandon = map(paste, project.notes.split("`")[1::2])
    assert (copy[3:5], abandon[3:]) == (["--from", f"n1:{folder}"], [folder])


@pytest.mark.parametrize("mode", ["ro", "rw"])
def test_path_outside_the_project_is_told_where_to_go(project: Project, mode: str):
    remedy = f"{project.folder}, and mount it from there."
    assert f"Create the file in {remedy}" in project.refuse(f"../files/x.conf:/c:{mode}")
    project.write("../files/x.conf")
    assert f"put it into {remedy}" in project.refuse(f"../files/x.conf:/c:{mode}")
    project.write("files/x.conf")
    assert project.resolve(f"./files/x.conf:/c:{mode}")


def test_checkout_is_the_project_unless_it_is_the_home(project: Project, monkeypatch):
    project.write("../.git/HEAD", "../shared.conf")
    assert project.resolve("../shared.conf:/c:ro") == ["/c <- ../shared.conf"]
    monkeypatch.setenv("HOME", str(project.folder.parent))
    assert "outside the project" in project.refuse("../shared.conf:/c")


def test_keys_beyond_the_limits_are_refused(project: Project):
    project.write(*(f"keys/{number}.key" for number in range(SENT_SECRETS_MAX)), "small/a")
    assert "/small = image" in project.resolve(
        "./keys:/keys:ro ./keys/0.key:/0:ro ./small:/small:ro"
    )
    project.write("keys/more.key")
    assert project.refuse("./keys:/keys:ro").startswith("c.yml:4: ./keys has too many keys")


def test_one_error_has_every_refused_path(project: Project):
    project.write("data/rows.db", "data/inner/rows.db")
    error = project.refuse("./a.conf:/a", "./data:/data ./data/inner:/inner")
    assert [line.split()[1] for line in error.splitlines()] == ["./a.conf", "./data"]


def test_selected_service_gets_the_volume_of_all_services(project: Project):
    found = project.resolve("./data/web:/data", "./data:/all ./no.conf:/c", services=["web"])
    assert found == ["/data = shop_data/web"]


@pytest.mark.parametrize("mount", [r".\data:/d", r"./a\b:/d:ro", r"C:\data:/d", "C:/data:/d"])
def test_windows_path_never_becomes_an_empty_folder(project: Project, mount: str) -> None:
    project.write("data/a", "a/b/c")
    assert "doesn't exist. Write the path with / and without a drive" in project.refuse(mount)


def test_name_with_a_backslash_works_if_it_exists(project: Project) -> None:
    project.write("a\\b/c")
    mount = project.resolve(r"./a\b:/d")[-1]
    project.deploy_and_remove()
    (project.folder / "a\\b/c").unlink()
    (project.folder / "a\\b").rmdir()
    assert project.resolve(r"./a\b:/d") == [mount]
