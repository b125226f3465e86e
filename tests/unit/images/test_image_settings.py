"""`docker commit --change` edits an image's settings as the Dockerfile's instructions do."""

import pytest

from swarm.images.image_settings import apply_changes
from swarm.model.docker.json_values import Json

BASE: Json = {"Env": ["PATH=/bin"], "Cmd": ["serve"], "WorkingDir": "/srv", "Labels": {"a": "1"}}


@pytest.mark.parametrize(
    ("text", "changed"),
    [
        ("ENV PATH=/opt:$PATH A='$B' C=\\$D", {"Env": ["PATH=/opt:/bin", "A=$B", "C=$D"]}),
        ('CMD ["\\ud800"]', {"Cmd": ["\ufffd"]}),
        ("ENV A=1\nENV B=$A", {"Env": ["PATH=/bin", "A=1", "B=1"]}),
        ("ENV DEBUG is on", {"Env": ["PATH=/bin", "DEBUG=is on"]}),
        ('LABEL b="x y"', {"Labels": {"a": "1", "b": "x y"}}),
        ("CMD echo $A", {"Cmd": ["/bin/sh", "-c", "echo $A"]}),
        ('ENTRYPOINT ["app"]', {"Entrypoint": ["app"], "Cmd": None}),
        ('CMD ["-v"]\nENTRYPOINT ["app"]', {"Entrypoint": ["app"], "Cmd": ["-v"]}),
        ("EXPOSE 80 53-54/udp", {"ExposedPorts": {"80/tcp": {}, "53/udp": {}, "54/udp": {}}}),
        ('VOLUME ["/a"]\nVOLUME /b', {"Volumes": {"/a": {}, "/b": {}}}),
        ("WORKDIR app\nuser www", {"WorkingDir": "/srv/app", "User": "www"}),
        ("STOPSIGNAL SIGINT\nONBUILD RUN x", {"StopSignal": "SIGINT", "OnBuild": ["RUN x"]}),
        (
            "HEALTHCHECK --interval=1ms --retries=2 CMD true",
            {"Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 10**6, "Retries": 2}},
        ),
    ],
)
def test_change_edits_only_its_setting(text: str, changed: Json) -> None:
    assert apply_changes(BASE, [text]) == BASE | changed


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("FROM x", "not a valid change command"),
        ("NOPE x", "^unknown instruction"),
        ("ENV A=1 B", "NAME=VALUE"),
        ("EXPOSE 70000", "invalid containerPort"),
        ("HEALTHCHECK --nope=1 CMD true", "unknown flag"),
        ("HEALTHCHECK --retries=x CMD true", "needs a whole number"),
        pytest.param("ENV A=x" + "\nENV A=$A$A" * 50, "^the values .* too long", id="doubling"),
        pytest.param("USER a\n" * 501, "at most 500 changes", id="many"),
        pytest.param("USER " + "a" * 2**20, "characters", id="long"),
        pytest.param("EXPOSE" + " 1-65535" * 9999, "at most 65536 ports", id="ranges"),
    ],
)
def test_invalid_change_is_refused(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        apply_changes(BASE, [text])
