"""Rules about volumes and tmpfs mounts that managers and agents share."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping

from swarm import api
from swarm.model.services.defaults import TMPFS_MODE
from swarm.model.services.modes import is_job

# Volumes on these two kinds of file systems don't tie a task to a node.
_REMOTE = re.compile(
    r"nfs\d?|cifs|smb\w*|ceph|glusterfs|lustre|beegfs|afs|ocfs2|gfs2|9p|virtiofs"
    # Other FUSE file systems, such as mergerfs and gocryptfs, may keep their files on this node.
    r"|fuse\.(sshfs|glusterfs|ceph|ceph-fuse|juicefs|seaweedfs|mfs|moosefs|lizardfs|rclone|s3fs"
    r"|gcsfuse|goofys|geesefs)"
)
_VOLATILE = re.compile(
    r"tmpfs|ramfs|proc|sysfs|dev(tmpfs|pts)|cgroup2?|debugfs|tracefs|bpf|mqueue|hugetlbfs"
    r"|fuse\.lxcfs"
)
# Monitors, log collectors and file managers mount these paths, which are no program's own data.
_SYSTEM_PATH = re.compile(
    r"/(bin|boot|etc|home|lib(64)?|media|mnt|opt|root|srv|tmp|usr|var(/lib|/log|/tmp)?)?"
    r"|/var/lib/docker(/containers|/volumes)?|/var/log/journal|/etc/ssl/certs"
    r"|/etc/(localtime|timezone|machine-id|os-release|hostname|hosts|resolv\.conf|passwd|group)"
    r"|(/dev|/proc|/sys|(/var)?/run|(/usr)?/lib/modules|/usr/share/zoneinfo)(/.*)?"
)
# A reboot may empty these folders, so no program keeps data there.
_SCRATCH_PATH = re.compile(r"(/tmp|/run|/var/run)(/.*)?")
# These paths lead to devices, sockets, memory or the kernel, or tell a program the time zone and
# the machine's id. Many projects mount them without `:ro`.
_PATH_WITHOUT_DATA = re.compile(
    r"(/dev|/proc|/sys|(/var)?/run|/usr/share/zoneinfo)(/.*)?|/etc/(localtime|timezone|machine-id)"
)
VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}")
# A single file has this name if it is put into a volume or a snapshot of its own.
FILE_IN_VOLUME = "file"
_ANONYMOUS_NAME = re.compile(r"[0-9a-f]{64}")
# Such a path can be spelled in a volume's name.
_PLAIN_PATH = re.compile(r"(/[a-zA-Z_][a-zA-Z0-9_-]*)+")
_PLAIN_PATH_LENGTH_MAX = 100
# A prefix of an anonymous volume's name must have at least this many characters.
PREFIX_MIN = 6
# A mount's `tmpfs_options` go to the kernel, so only these are allowed.
_TMPFS_OPTION = re.compile(r"(no)?exec|[ug]id=(0|[1-9][0-9]{0,9})")
# The kernel's user and group ids have 32 bits, and the largest value means "none".
_ID_MAX = 2**32 - 2
# Every tmpfs has these options, unless "ro" or "exec" overrides one.
_TMPFS_DEFAULTS = ("rw", "noexec", "nosuid", "nodev")


def is_named_volume(mount: api.Mount) -> bool:
    return mount.type == api.MOUNT_TYPE_VOLUME and bool(mount.source)


def is_local_volume(mount: api.Mount) -> bool:
    """Return True if the mount names a volume that keeps its data on the node's disk."""
    return (
        is_named_volume(mount)
        and mount.volume_driver in ("", "local")
        and is_disk_file_system(mount.volume_options.get("type", ""))
    )


def is_memory_volume(mount: api.Mount) -> bool:
    return mount.volume_options.get("type") in ("tmpfs", "ramfs")


def is_remote_volume(mount: api.Mount) -> bool:
    """Return True if a file server or a volume driver keeps the data, so other nodes reach it."""
    kind = mount.volume_options.get("type", "")
    is_served = not (is_disk_file_system(kind) or is_memory_volume(mount))
    has_driver = mount.volume_driver not in ("", "local")
    return mount.type == api.MOUNT_TYPE_VOLUME and (has_driver or is_served)


def find_shared_places(spec: api.ServiceSpec) -> dict[str, str]:
    """Return the lasting files that the spec writes to, and that several nodes may reach.

    A key identifies the files, and may have placeholders. Its value is the volume's name or path.
    """
    places: dict[str, str] = {}
    for mount in (one for one in spec.task.container.mounts if not one.read_only):
        if mount.type == api.MOUNT_TYPE_BIND:
            key = source = clean_path(mount.source)
            is_shared = not (is_system_path(source) or is_scratch_path(source))
        else:
            source, options = mount.source, mount.volume_options
            is_shared = is_named_volume(mount) and is_remote_volume(mount)
            # Two volumes can name one export.
            is_export = "device" in options and "{{" not in source
            key = f"{options.get('o', '')} {options['device']}" if is_export else source
            key += f" {mount.volume_subpath}"
        if is_shared and ".Task.ID" not in key:
            places[key] = source
    return places


def is_anonymous_name(name: str) -> bool:
    """Return True for a name from `anonymous_name`."""
    return bool(_ANONYMOUS_NAME.fullmatch(name))


def is_anonymous_mount(mount: api.Mount) -> bool:
    """Return True for a volume without a name. With a driver or options, its data is elsewhere."""
    is_special = mount.source or mount.volume_driver not in ("", "local") or mount.volume_options
    return mount.type == api.MOUNT_TYPE_VOLUME and not is_special


def anonymous_name(service_id: str, replica: str, target: str) -> str:
    """Return Docker's kind of name for an unnamed volume of a container or a job."""
    import hashlib  # This loads OpenSSL, which most commands don't need.

    return hashlib.sha256("\0".join((service_id, replica, clean_path(target))).encode()).hexdigest()


def unnamed_volume(service_name: str, slot: int, target: str) -> str:
    """Return the name of a replica's volume at a path, such as "blog_redis.data" for /data.

    Replicas after the first have their slot in it, as in "blog_redis.2.data".
    """
    path, replica = clean_path(target), service_name + (f".{slot}" if slot > 1 else "")
    if _PLAIN_PATH.fullmatch(path) and len(path) <= _PLAIN_PATH_LENGTH_MAX:
        return replica + path.replace("/", ".")
    return f"{replica}.{anonymous_name('', '', path)[:12]}"


def resolve_unnamed(reference: str) -> str:
    """Return the name that SERVICE:/PATH or SERVICE.SLOT:/PATH means. Other texts stay."""
    replica, colon, path = reference.partition(":/")
    return unnamed_volume(replica, 1, path) if colon else reference


def is_named_by(name: str, reference: str) -> bool:
    """Return True if the reference is the volume's name, its SERVICE:/PATH or its first digits."""
    is_prefix = len(reference) >= PREFIX_MIN and name.startswith(reference)
    return name == resolve_unnamed(reference) or (is_prefix and is_anonymous_name(name))


def has_scratch_volumes(spec: api.ServiceSpec) -> bool:
    """Return True if the unnamed volumes end with their task, as in a job or with `run --rm`."""
    return is_job(spec) or spec.HasField("remove_after_ns")


def describe_owner(owner: api.DatasetOwner) -> str:
    """Return a text such as "stack shop", "service db" or "replica shop_db.2"."""
    if owner.service:
        return f"replica {owner.service}.{owner.slot}" if owner.slot else f"service {owner.service}"
    return f"{'stack' if owner.is_stack else 'service'} {owner.name}"


def name_in_copy(name: str, stack: str, copy: str) -> str:
    """Return the name that a stack's volume or service has in a copy of the stack."""
    return f"{copy}_{name.removeprefix(f'{stack}_')}"


def volume_for_path(path: str, copy: str) -> str:
    """Return the name of the volume that a copy of a stack has in place of a node's path."""
    return f"{copy}_folder-{anonymous_name('', '', path)[:12]}"


def clean_path(target: str) -> str:
    """Return the absolute, normalized form of a path in a container."""
    return posixpath.normpath("/" + target.lstrip("/"))


def is_inside(path: str, folder: str) -> bool:
    """Return True if a normalized path is the folder or lies below it."""
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def paths_below(paths: Iterable[str], folder: str) -> list[str]:
    """Return the paths that are inside a folder, without the folder itself."""
    return [path for path in paths if path != folder and is_inside(path, folder)]


def mounts_inside(mounts: Iterable[api.Mount], path: str) -> list[api.Mount]:
    """Return the mounts whose targets lie below a normalized path."""
    others = (mount for mount in mounts if clean_path(mount.target) != path)
    return [mount for mount in others if is_inside(clean_path(mount.target), path)]


def is_member_name(name: str) -> bool:
    """Return True if a dataset can have a volume or a folder with this name."""
    return name.isprintable() if is_folder(name) else bool(VOLUME_NAME.fullmatch(name))


def is_folder(name: str) -> bool:
    """Return True if the name is a bind-mounted path, and not a volume's name."""
    return name.startswith("/")


def is_system_path(path: str) -> bool:
    """Return True if a normalized path belongs to the operating system of every node."""
    return bool(_SYSTEM_PATH.fullmatch(path))


def may_hold_data(path: str) -> bool:
    """Return False if no node keeps a program's data at this normalized path."""
    return not _PATH_WITHOUT_DATA.fullmatch(path)


def is_scratch_path(path: str) -> bool:
    """Return True if a normalized path of a node is for temporary files."""
    return bool(_SCRATCH_PATH.fullmatch(path))


def short_volume_name(name: str) -> str:
    """Shorten the name to 12 characters if the volume is anonymous."""
    return name[:12] if is_anonymous_name(name) else name


def describe_volume(name: str) -> str:
    """Return a text such as "volume data" or "folder /srv/data"."""
    return f"folder {name}" if is_folder(name) else f"volume {short_volume_name(name)}"


def writable_sources(mounts: Iterable[api.Mount], kind: api.MountType.ValueType) -> list[str]:
    """Return the volume names or normalized paths of the writable mounts of one type."""
    sources = (mount.source for mount in mounts if mount.type == kind and not mount.read_only)
    return list(dict.fromkeys(posixpath.normpath(source) for source in sources if source))


def creatable_sources(mounts: Iterable[api.Mount]) -> list[str]:
    """Return the normalized paths that become empty folders if missing, except the system's."""
    binds = (mount for mount in mounts if mount.type == api.MOUNT_TYPE_BIND)
    paths = (posixpath.normpath(mount.source) for mount in binds if mount.bind_create_source)
    return [path for path in dict.fromkeys(paths) if not is_system_path(path)]


def binds_folder(options: Mapping[str, str]) -> bool:
    """Return True if a volume with these driver options binds the node's folder `device`."""
    return options.get("type") in ("none", "bind") or "bind" in options.get("o", "").split(",")


def is_disk_file_system(kind: str) -> bool:
    """Return False for a network or in-memory file system, such as "nfs4" or "tmpfs"."""
    return not (_REMOTE.fullmatch(kind) or is_volatile_file_system(kind))


def is_volatile_file_system(kind: str) -> bool:
    """Return True for a file system in memory or of the kernel, such as "tmpfs" or "proc"."""
    return bool(_VOLATILE.fullmatch(kind))


def apply_tmpfs_option(mount: api.Mount, option: str) -> bool:
    """Apply an option such as "ro", "exec" or "uid=1000". Return False if it is unsupported."""
    if option == "ro":
        mount.read_only = True
    elif _TMPFS_OPTION.fullmatch(option):
        others = [each for each in mount.tmpfs_options if _setting_of(each) != _setting_of(option)]
        mount.tmpfs_options[:] = others if option in _TMPFS_DEFAULTS else [*others, option]
    else:
        return option in _TMPFS_DEFAULTS
    return True


def check_tmpfs_options(mount: api.Mount) -> None:
    """Raise ValueError if one of the mount's `tmpfs_options` is unsupported or repeated."""
    settings: set[str] = set()
    for option in mount.tmpfs_options:
        if not _TMPFS_OPTION.fullmatch(option):
            raise ValueError(
                f"mount {mount.target}: only the tmpfs options exec, noexec, uid=NUMBER and "
                "gid=NUMBER are supported"
            )
        if int(option.partition("=")[2] or 0) > _ID_MAX:
            raise ValueError(f"mount {mount.target}: the number in {option} is over {_ID_MAX}")
        if (setting := _setting_of(option)) in settings:
            raise ValueError(f"mount {mount.target}: {setting} is set more than once")
        settings.add(setting)


def format_tmpfs_options(mount: api.Mount) -> str:
    """Return all options of a tmpfs, in the form that `mount -o` takes."""
    execution = "exec" if "exec" in mount.tmpfs_options else "noexec"
    options = ["nosuid", "nodev", execution, f"mode={mount.tmpfs_mode or TMPFS_MODE:o}"]
    options += [option for option in mount.tmpfs_options if _setting_of(option) != "exec"]
    if mount.tmpfs_size_bytes:
        options.append(f"size={mount.tmpfs_size_bytes}")
    if mount.read_only:
        options.append("ro")
    return ",".join(options)


def _setting_of(option: str) -> str:
    """Return the name of the setting that a tmpfs option changes: "exec", "uid" or "gid"."""
    return option.partition("=")[0].removeprefix("no")


def describe_unknown_generation(reference: str) -> str:
    return (
        f"No node has reported a generation {reference}. If its node is down, bring that back "
        "first. See `swarmctl volume generation ls`."
    )


def list_created(dataset: api.Dataset) -> list[str]:
    """Return the volumes that must have a folder in the dataset's generation."""
    return [volume.name for volume in dataset.volumes if volume.created and not volume.device]
