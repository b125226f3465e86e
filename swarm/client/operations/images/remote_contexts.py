"""Download a build context from a Git repository or from an archive's URL.

The download happens on this machine, with the user's own logins (docs/design/images.md).
Source: docs.docker.com/build/concepts/context, "Remote context".
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import IO
from urllib.parse import unquote

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.images.images import CHUNK_BYTES
from swarm.client.operations.images.ssh_agents import open_agent
from swarm.host import regular_file
from swarm.images.archives import UnusableArchive, open_archive, unpack
from swarm.model.limits import BUILD_CONTEXT_BYTES_MAX
from swarm.model.text_files import NotTextError, decode_text

_WEB_URL = re.compile(r"(?P<scheme>https?://)((?P<login>[^/]*)@)?(?P<host>[^/]*)(?P<path>.*)")
_SSH_URL = re.compile(r"ssh://\w.*|git@\w.*:.*")
# Git would take a leading "-" for an option, and a ":" or "*" for a refspec.
_REF = re.compile(r"\w[\w./+@-]*")
_COMMIT = re.compile(r"[0-9a-f]{7,64}")
# Git's transports `ext` and `file` would run commands and read this machine's repositories. This
# list also applies to submodules and redirects.
_GIT_ENV = {"GIT_ALLOW_PROTOCOL": "git:http:https:ssh", "GIT_TERMINAL_PROMPT": "0"}
# A Git hook that deploys has these variables, which lead to its own repository.
_REPOSITORY_VARIABLE = re.compile(
    r"GIT_((COMMON_)?DIR|WORK_TREE|INDEX_FILE|NAMESPACE|QUARANTINE_PATH|\w*OBJECT_DIRECTOR\w+)"
)
# Git asks this helper for the login, so that no process has it among its arguments.
_LOGIN_HELPER = r"""!f() { printf 'username=%s\npassword=%s\n' "$SWARM_USER" "$SWARM_PASS"; }; f"""
_SILENCE_TIMEOUT_S = 60


class RemoteContexts:
    """Downloads each context once, into the empty private `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder.resolve()
        self._root_by_source: dict[tuple[str, str, bool], Path] = {}

    def fetch(
        self, address: str, settings: api.BuildSettings, ssh: Mapping[str, Sequence[str]]
    ) -> Path:
        """Return the folder for an address such as URL#REF:FOLDER, or raise SwarmError."""
        url, _, fragment = address.partition("#")
        ref, _, inner = fragment.partition(":")
        if url.startswith("github.com/"):
            url = f"https://{url.removesuffix('.git')}.git"
        keeps_git = settings.build_args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR") in ("1", "true")
        source, shown = (url, ref, keeps_git), hide_login(address)
        if source not in self._root_by_source:
            root = Path(tempfile.mkdtemp(dir=self._folder))
            try:
                if _WEB_URL.fullmatch(url) and not url.endswith(".git"):
                    _download_file(url, root)
                else:
                    self._check_out(url, ref or "HEAD", root, settings, ssh)
                    if not keeps_git:
                        _remove_git_folders(root)
            except (SwarmError, OSError) as error:
                raise SwarmError(f"The context {shown} can't be downloaded: {error}") from None
            self._root_by_source[source] = root
        root = self._root_by_source[source]
        if not require_inside(root, root / inner.lstrip("/"), inner).is_dir():
            raise SwarmError(f"The context {shown} has no folder {inner}.")
        return (root / inner.lstrip("/")).resolve()

    def _check_out(
        self,
        url: str,
        ref: str,
        root: Path,
        settings: api.BuildSettings,
        ssh: Mapping[str, Sequence[str]],
    ) -> None:
        if not (_WEB_URL.fullmatch(url) or _SSH_URL.fullmatch(url) or url.startswith("git://")):
            raise SwarmError("Use an address with https://, http://, ssh://, git:// or git@.")
        if not _REF.fullmatch(ref):
            raise SwarmError(f"{ref} is no name of a branch, tag or commit.")
        # A repository must not choose among the filter programs that the user has set up.
        template = self._folder / "template"
        (template / "info").mkdir(parents=True, exist_ok=True)
        (template / "info" / "attributes").write_text("* -filter\n")
        config = [("core.hooksPath", os.devnull), ("core.autocrlf", "false")]
        config += [("core.logAllRefUpdates", "false"), ("remote.origin.url", hide_login(url))]
        env = {k: v for k, v in os.environ.items() if not _REPOSITORY_VARIABLE.fullmatch(k)}
        env |= _GIT_ENV | {"GIT_TEMPLATE_DIR": str(template)}
        if (web := _WEB_URL.fullmatch(url)) and (login := _find_login(web, settings)):
            helper = f"credential.{web['scheme']}{web['host']}.helper"
            config += [(helper, ""), (helper, _LOGIN_HELPER)]
            env["SWARM_USER"], env["SWARM_PASS"] = login
        options = [word for pair in config for word in ("-c", "=".join(pair))]
        keys = None if web else ssh.get("default")
        with open_agent("default", keys) if keys else nullcontext() as agent:
            _run_checkout(root, ref, options, env | ({"SSH_AUTH_SOCK": agent} if agent else {}))


def _run_checkout(root: Path, ref: str, options: Sequence[str], env: Mapping[str, str]) -> None:
    def run_git(*words: str) -> None:
        if not shutil.which("git"):
            raise SwarmError("Install Git on this machine.")
        # The files' modes count as inputs of the build, so they must not depend on the user.
        done = subprocess.run(
            ["git", *options, *words],
            cwd=root, env=env, umask=0o022, stdin=subprocess.DEVNULL, capture_output=True,
            text=True, errors="replace", check=False,
        )  # fmt: skip
        if done.returncode:
            raise SwarmError(" ".join(done.stderr.replace("fatal: ", "").split())[:1000])

    run_git("init", "--quiet")
    try:
        run_git("fetch", "--quiet", "--depth=1", "origin", ref)
        ref = "FETCH_HEAD"
    except SwarmError:
        # Servers don't look up a short id, and some refuse a full one too.
        if not _COMMIT.fullmatch(ref):
            raise
        run_git("fetch", "--quiet", "--tags", "origin", "refs/heads/*:refs/remotes/origin/*")
    run_git("checkout", "--quiet", "--detach", ref)
    run_git("submodule", "--quiet", "update", "--init", "--recursive", "--checkout")
    # The index holds the files' times, so a build that keeps it would never be reused.
    (root / ".git" / "index").unlink(missing_ok=True)
    run_git("read-tree", "HEAD")


def _remove_git_folders(root: Path) -> None:
    shutil.rmtree(root / ".git")
    for folder, _, names in os.walk(root):
        if ".git" in names:  # A submodule has such a file.
            Path(folder, ".git").unlink()


def _find_login(url: re.Match[str], settings: api.BuildSettings) -> tuple[str, str] | None:
    """Return the user and the password from a URL, or from BuildKit's secret GIT_AUTH_TOKEN."""
    if url["login"]:
        user, _, password = url["login"].partition(":")
        return unquote(user), unquote(password)
    secrets = settings.secrets
    token = secrets.get(f"GIT_AUTH_TOKEN.{url['host']}") or secrets.get("GIT_AUTH_TOKEN")
    try:
        return ("x-access-token", decode_text(token, "GIT_AUTH_TOKEN").strip()) if token else None
    except NotTextError as error:
        raise SwarmError(str(error)) from None


def hide_login(url: str) -> str:
    return _WEB_URL.sub(r"\g<scheme>\g<host>\g<path>", url) if _WEB_URL.fullmatch(url) else url


def require_inside(root: Path, path: Path, shown: str) -> Path:
    """Return `path`. Raise SwarmError if ".." or a link leads it out of a downloaded context."""
    if not Path(os.path.realpath(path)).is_relative_to(root):
        raise SwarmError(f"{shown} leads out of the downloaded context.")
    return path


def _download_file(url: str, root: Path) -> None:
    # This import takes 20 ms, and few commands need it.
    from http.client import HTTPException
    from urllib import request
    from urllib.error import HTTPError

    web, logins = _WEB_URL.fullmatch(url), request.HTTPPasswordMgrWithPriorAuth()
    if web and (login := _find_login(web, api.BuildSettings())):
        logins.add_password(None, hide_login(url), *login, is_authenticated=True)
    opener = request.build_opener(request.HTTPBasicAuthHandler(logins))
    try:
        with opener.open(hide_login(url), timeout=_SILENCE_TIMEOUT_S) as answer:
            if content := save_context(answer, root):
                (root / "Dockerfile").write_bytes(content)
    except HTTPError as error:
        error.close()  # It holds the connection.
        raise
    except (HTTPException, ValueError) as error:
        raise SwarmError(repr(error)) from None


def save_context(stream: IO[bytes], root: Path) -> bytes:
    """Unpack a tar archive into `root`, and return b"". Return other data, as it is a Dockerfile.

    Raise SwarmError if the data is unsafe or too large.
    """
    with tempfile.TemporaryFile() as saved:
        while saved.tell() <= BUILD_CONTEXT_BYTES_MAX and (data := stream.read(CHUNK_BYTES)):
            saved.write(data)
        saved.seek(0)
        is_archive = tarfile.is_tarfile(saved)
        saved.seek(0)
        try:
            if not is_archive:
                return regular_file.read_all(saved)
            with open_archive(saved) as tar:
                if sum(member.size for member in tar) > BUILD_CONTEXT_BYTES_MAX:
                    raise UnusableArchive("it is too large")
            saved.seek(0)
            unpack(saved, root)
        except (UnusableArchive, OSError) as error:
            action = "The archive can't be unpacked" if is_archive else "failed to read dockerfile"
            raise SwarmError(f"{action}: {error}") from None
    return b""
