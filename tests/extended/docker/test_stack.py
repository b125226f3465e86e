"""Build and deploy a Compose file with a front end and an API.

No registry is reachable. The front end answers on its published port and calls the API by name.
"""

from __future__ import annotations

import asyncio
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from swarm.worker.runtime.builtin_images.demo import write_demo_image
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until

FILES = {
    "docker-compose.yml": """\
version: '3'
services:
  api:
    build: ./api
    ports:
      - "5000:5000"
    environment:
      - MODE=production
    deploy: {replicas: 2}
  web:
    build:
      context: ./web
      args: {TITLE: shop}
    ports:
      - "8080:80"
    environment:
      API: http://api:5000
    depends_on:
      - api
""",
    "api/Dockerfile": """\
FROM python:3.8-slim
WORKDIR /app
COPY it cgi-bin/
RUN chmod +x cgi-bin/it
EXPOSE 5000
CMD ["httpd", "-f", "-p", "5000", "-h", "/app"]
""",
    "api/it": "#!/bin/sh\necho\necho api of $MODE on $(hostname)\n",
    "web/Dockerfile": """\
FROM python:3.8-slim
ARG TITLE
WORKDIR /app
COPY it cgi-bin/
RUN chmod +x cgi-bin/it && echo "$TITLE" > title
CMD ["httpd", "-f", "-p", "80", "-h", "/app"]
""",
    "web/it": "#!/bin/sh\necho\ncat /app/title\nwget -qO- $API/cgi-bin/it\n",
}


def page(address: str, port: int) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{address}:{port}/cgi-bin/it", timeout=10) as response:
            return response.read().decode()
    except (urllib.error.URLError, OSError):
        return ""


@pytest.mark.usefixtures("dockerd")
def test_the_textbook_example_on_docker(clusters: Clusters, tmp_path: Path) -> None:
    cluster, folder = clusters.up(3, 2, "docker"), tmp_path
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    asyncio.run(write_demo_image(folder / "base.tar", "python:3.8-slim"))
    cluster.do("image", "load", "-i", str(folder / "base.tar"))
    file = str(folder / "docker-compose.yml")
    said = cluster.do("stack", "deploy", "-c", file, "shop")
    assert "Creating services shop_api, shop_web" in said
    rows = {row["Name"]: row["Replicas"] for row in cluster.rows("stack", "services", "shop")}
    assert rows == {"shop_api": "2/2", "shop_web": "1/1"}
    # The front end may answer before its node can reach the API.
    first_address = cluster.address("manager-1")
    until(lambda: "api of" in page(first_address, 8080), saying="an answer of the API")
    for node, row in cluster.nodes().items():
        answers = {until(lambda a=row["Address"]: page(a, 8080), saying=node) for _ in range(24)}
        assert all(answer.startswith("shop\napi of production on ") for answer in answers), answers
        # Each request goes to a random task, so 24 of them almost surely reach both.
        assert len(answers) == 2
    assert page(cluster.address("worker-1"), 5000).startswith("api of production on ")
    assert "Removing service shop_web" in cluster.do("stack", "rm", "shop")
