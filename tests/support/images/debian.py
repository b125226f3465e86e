"""Stand-ins for images such as `debian` and `postgres`, made of this machine's packages."""

from __future__ import annotations

from pathlib import Path

from deploy.demo import images
from deploy.demo.images import PATH, write_image
from tests.support.needs import find_program, require

_NGINX_SETTINGS = """daemon off;
pid /tmp/nginx.pid;
events {}
http { access_log /dev/stdout; include /etc/nginx/conf.d/*.conf; }
"""


def write_debian_image(archive: Path, reference: str) -> None:
    require("python3-psycopg2", "busybox")
    images.write_debian_image(archive, reference)


def write_postgres_image(archive: Path, reference: str, *programs: str) -> None:
    require("postgresql", "busybox")
    images.write_postgres_image(archive, reference, *programs)


def write_shop_images(folder: Path) -> tuple[Path, Path]:
    """Write postgres.image and debian.image, which replace the images that the shop would pull."""
    write_postgres_image(postgres := folder / "postgres.image", "postgres:17")
    write_debian_image(debian := folder / "debian.image", "debian:13-slim")
    return postgres, debian


def write_nginx_image(archive: Path, reference: str) -> None:
    """Write an image that reads /etc/nginx/conf.d, and has a file default.conf there."""
    require("nginx")
    files = {
        "etc/nginx/nginx.conf": _NGINX_SETTINGS,
        "etc/nginx/conf.d/default.conf": "server { listen 80; return 200 'default'; }",
        "var/lib/nginx/empty": "",
    }
    config = {"Cmd": ["/usr/sbin/nginx", "-e", "stderr"], "Env": [f"PATH={PATH}"]}
    write_image(archive, reference, [Path("/usr/sbin/nginx")], files, config)


def write_syslog_ng_image(archive: Path, reference: str, trusted_pem: str) -> None:
    """Write an image with syslog-ng and curl, which trusts only this certificate."""
    require("syslog-ng", "busybox")
    modules = Path("/usr/lib/syslog-ng").rglob("*.so")
    files = [Path("/usr/sbin/syslog-ng"), find_program("curl"), *modules]
    trusted = {"etc/ssl/certs/ca-certificates.crt": trusted_pem}
    write_image(archive, reference, files, trusted, {"Env": [f"PATH={PATH}"]})


def write_etcd_image(archive: Path, reference: str) -> None:
    """Write an image that runs etcd, and also has etcdctl."""
    files = map(find_program, ("etcd", "etcdctl"))
    write_image(archive, reference, files, {}, {"Cmd": ["etcd"], "Env": [f"PATH={PATH}"]})
