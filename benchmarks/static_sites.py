"""Serve a small page from nginx on three managers, until stdin ends.

`benchmarks.entrance` also runs this file in the checkout of an earlier release. So it imports no
other benchmark.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from deploy.demo.images import write_image
from tests.support.https.site import start_site
from tests.support.networks.lab import deploy

NGINX = "nginx:1"
_NGINX_SETTINGS = """daemon off; user root; pid /tmp/pid; error_log stderr;
events {}
http {
  access_log off; keepalive_requests 1000000;
  client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp;
  uwsgi_temp_path /tmp; scgi_temp_path /tmp;
  server { listen 8000 backlog=1024; return 200 "hello\\n"; }
}"""
# Visitors come to n1.
PLACEMENT_BY_SITE = {
    "here": {"placement": {"constraints": ["node.hostname==n1"]}},
    "elsewhere": {"placement": {"constraints": ["node.hostname==n2"]}},
    "everywhere": {"replicas": 3, "placement": {"max_replicas_per_node": 1}},
}


def write_nginx_image(archive: Path) -> None:
    config = {"Cmd": ["/usr/sbin/nginx", "-e", "stderr", "-c", "/nginx.conf"]}
    write_image(archive, NGINX, [Path("/usr/sbin/nginx")], {"nginx.conf": _NGINX_SETTINGS}, config)


def main() -> None:
    """Print the process of the visitors' machine, and the address of n1."""
    with start_site(workers=0) as site:
        lab, services = site.lab, dict[str, object]()
        write_nginx_image(archive := lab.outside.path("/run/nginx.tar"))
        lab.swarmctl(f"image load <{archive}")
        site.authority.start()
        site.deploy_traefik()
        for name, placement in PLACEMENT_BY_SITE.items():
            site.point_domain(domain := f"{name}.example.com")
            services[name] = {"image": NGINX, "x-domains": [f"{domain}:8000"], "deploy": placement}
        deploy(lab, "shop", json.dumps({"services": services}))
        print(json.dumps([str(lab.outside.process), lab.nodes[0].address]), flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
